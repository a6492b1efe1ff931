// Package gateway serves the etcd v3 API to clients, from a [Store].
//
// A write passes through these packages:
//
//	client
//	 [1] gateway             receives a gRPC call: decode, check, translate
//	 [2] gateway/admission   admits, queues or refuses it: seats and fair queues
//	 [3] storage/member      finds the groups that own the keys (storage/route), and the sequencer
//	 [4] storage/group       the group's loop: evaluates, proposes, logs and commits (raft). It calls
//	 [5] storage/evaluate      request + state + what is in flight -> effects, and
//	 [6] storage/revline       the next revision
//	 [7] storage/mvcc        applies the effects to the state in Pebble (storage/engine)
//	 [8] gateway/watchcache  keeps recent events and listed objects in memory, and serves watchers
//	 [9] gateway             sends events to clients (watch_stream.go)
//
// A read passes through [1] to [3], and gets its revision from the sequencer [6]. Raft [4] confirms that this
// revision is current. The read is served from [8] if its objects are in memory, and from [7] otherwise. In each
// process, one *member.Member (storage/member) contains [4] to [7].
//
// # Files and packages
//
// This package implements the methods of the API (range.go, write.go, watch.go, lease.go, auth.go, ...). Each
// checks its request (validate.go) and its caller (gateway/users), translates the request (translate.go), calls
// the [Store], and fills the header (header.go). errors.go translates the store's errors. Three requests show
// how the parts are joined:
//
//	a put    gateway/connmux -> gateway/transport -> call_batch.go, async_call.go -> write.go -> [2] -> [3]
//	a watch  gateway/connmux -> gateway/transport -> server_stream.go -> watch.go, watch_stream.go -> [8]
//	a login  gateway/connmux -> gateway/transport -> unary_call.go -> admit.go -> auth.go -> gateway/users
//
// docs/architecture.md lists the functions of a put. HTTP requests pass through http.go and gateway/httpaccess,
// and reach gateway/health, gateway/pages or gateway/jsonapi. JSON, locks and elections call this server again,
// over gateway/loopback. None of these packages imports this one.
//
// # Promises to clients
//
//  1. The answers are those of etcd 3.7.4: messages, error codes and texts, header revisions and
//     names of metrics. Where etcd would crash or contradict itself, the request is refused. Each
//     such place has a comment.
//  2. A request that passed validate.go can be translated and evaluated. If a request panics nevertheless,
//     only that call fails, with code Internal.
//  3. Everything that clients send has a bound: the bytes of a request, the operations and the
//     depth of a transaction, streams, connections, and the time that a write may wait.
//  4. Keys may appear in the log. Values never do, because they hold Secrets.
//
// # Concurrency
//
// All methods of a [Server] may be called concurrently. Stop the Server before its Store.
package gateway
