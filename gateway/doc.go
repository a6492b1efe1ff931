// Package gateway speaks the etcd v3 protocol to clients, and asks the storage for the rest.
//
// A write passes through these packages:
//
//	client
//	 [1] gateway             receives a gRPC call: decode, check, translate
//	 [2] gateway/admission   lets it in now, later or not at all: seats and fair queues
//	 [3] storage/member      finds the groups that own the keys (storage/route), and the sequencer
//	 [4] storage/group       the group's loop: evaluates, proposes, logs and commits (raft). It calls
//	 [5] storage/evaluate      request + state + what is in flight -> effects, and
//	 [6] storage/revline       the next revision
//	 [7] storage/mvcc        applies the effects to the state in Pebble (storage/engine)
//	 [8] gateway/watchcache  keeps recent events and listed objects in memory, and serves watchers
//	 [9] gateway/watch.go    sends events to clients
//
// A read passes 1 to 3, gets its revision from the sequencer [6] and a confirmation from raft [4],
// and reads from 8 if its objects are in memory, else from 7. One *member.Member (storage/member)
// contains 4 to 7 of a process.
//
// In this package the methods of the API have files (range.go, write.go, lease.go, ...), and each does
// the same: check the request (validate.go), translate it (translate.go), call the [Store], fill
// the header (header.go). errors.go alone turns errors into etcd's. A connection comes in through
// door.go, which separates gRPC from HTTP and TLS from plain text. A call passes unary_call.go, by way of
// async_call.go if it is a short one for keys; docs/architecture.md lists the steps of such a put.
// JSON (json.go), locks and elections make calls over a connection in memory (loopback.go).
//
// # Promises to clients
//
//  1. The answers are those of etcd 3.7.4: messages, error codes and texts, header revisions and
//     names of metrics. Where etcd would crash or contradict itself, the request is refused. Each
//     such place has a comment.
//  2. A request that passed validate.go can be translated and evaluated. If a request panics all
//     the same, this one call fails with code Internal.
//  3. Everything that clients send has a bound: the bytes of a request, the operations and the
//     depth of a transaction, streams, connections, and the time that a write may wait.
//  4. Keys may appear in the log. Values never do, because they hold Secrets.
//
// # Concurrency
//
// All methods of a [Server] may be called concurrently. Stop the Server before its Store.
package gateway
