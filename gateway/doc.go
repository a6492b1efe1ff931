// Package gateway serves the etcd v3 API to clients, from a [Store].
//
// A write passes through these packages:
//
//	client
//	 [1] kvsvc               decodes and checks the call, and translates it (gateway/internal/service/kvsvc)
//	 [2] gateway/admission   lets the request run, queues it or refuses it, depending on the load
//	 [3] storage/member      finds the groups that own the keys (storage/route), and the sequencer
//	 [4] storage/group       orders the group's requests, and commits their effects through raft
//	 [5] storage/evaluate    called by [4]: computes a request's effects from the state and the changes in flight
//	 [6] storage/revline     called by [5]: assigns the next revision
//	 [7] storage/mvcc        applies the effects to the state in Pebble (storage/engine)
//	 [8] gateway/watchcache  keeps recent events and listed objects in memory, and serves watchers
//	 [9] watchsvc            sends events to clients (gateway/internal/service/watchsvc)
//
// Before [2], gateway/internal/users identifies the caller and checks its permissions.
//
// Steps [4] to [7] run inside the process's *member.Member, which implements the Store.
//
// A read begins like a write, with [1] to [3]. For a linearizable read, the sequencer then chooses the revision to read
// at, and raft confirms that this revision is current. The objects come from gateway/watchcache if they are in memory,
// and from storage/mvcc otherwise.
//
// # Files
//
//	server.go              the Server: construction, gRPC options, listeners and shutdown
//	config.go, store.go    the configuration with its defaults, and the Store interface
//	services.go            construction and registration of the services
//	http.go                HTTP on the client and metrics ports, and the answers to health probes
//	permission.go          the identity of callers, and the login of HTTP clients
//	history.go             the history and the search for HTTP handlers
//	mirror.go              what a mirror refuses, and the connection over which it writes to itself
//	metrics.go             the metrics of the server, its connections and its services
//
// This package only builds the parts and connects them. The services are below gateway/internal/service: KV and Lease are
// in kvsvc. gateway/internal/call does what all calls share: admission, memory, metrics and traces.
// gateway/internal/request checks and translates requests, and gateway/internal/rpcerr translates errors.
// gateway/internal/grpccodec encodes messages, and gateway/internal/transport frames and sends them.
//
// # Paths of requests
//
// The [Server] accepts calls, and gateway/internal/call intercepts them. The services answer them, and have no reference to the Server.
// services.go passes each service its dependencies.
//
// Each method of the API checks its request and its caller (gateway/internal/users), translates the request, calls the
// [Store], and fills in the response header. Here are three examples; the numbers refer to the steps at the top:
//
//	a put    gateway/serving/connmux -> gateway/internal/transport -> kvsvc -> [2] -> [3]
//	a watch  gateway/serving/connmux -> gateway/internal/transport -> gateway/internal/call -> watchsvc -> [8]
//	a login  gateway/serving/connmux -> gateway/internal/transport -> gateway/internal/call -> authsvc -> gateway/internal/users
//
// docs/architecture.md lists the functions that a put passes through.
//
// HTTP requests pass through http.go and gateway/serving/httpaccess, and reach gateway/serving/health, gateway/serving/pages,
// gateway/serving/scrape or gateway/serving/jsonapi. The JSON API and the Lock and Election services call this same server,
// through gateway/internal/loopback. None of these subpackages imports package gateway.
//
// # Promises to clients
//
//  1. The answers are those of etcd 3.7.5: messages, error codes and texts, header revisions and
//     names of metrics. Where etcd would crash or contradict itself, the request is refused. Each
//     such place has a comment.
//  2. Malformed requests are refused (gateway/internal/request) before they reach the store. If a request causes a panic,
//     only that call fails, with code Internal.
//  3. Everything that clients send has a bound: the bytes of a request, the operations and the
//     depth of a transaction, streams, connections, and the time that a write may wait.
//  4. Keys may appear in log messages. Values never do, because they hold Secrets.
//
// # Concurrency
//
// All methods of a [Server] may be called concurrently. Stop the Server before its Store.
package gateway
