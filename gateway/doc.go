// Package gateway serves the etcd v3 API to clients, from a [Store].
//
// A write passes through these packages:
//
//	client
//	 [1] gateway             decodes and checks the gRPC call, and translates it into the store's types
//	 [2] gateway/admission   lets the request run, queues it or refuses it, depending on the load
//	 [3] storage/member      finds the groups that own the keys (storage/route), and the sequencer
//	 [4] storage/group       orders the group's requests, and commits their effects through raft
//	 [5] storage/evaluate    called by [4]: computes a request's effects from the state and the changes in flight
//	 [6] storage/revline     called by [5]: assigns the next revision
//	 [7] storage/mvcc        applies the effects to the state in Pebble (storage/engine)
//	 [8] gateway/watchcache  keeps recent events and listed objects in memory, and serves watchers
//	 [9] gateway             sends events to clients (watch_stream.go)
//
// Steps [4] to [7] run inside the process's *member.Member, which implements the Store.
//
// A read begins like a write, with [1] to [3]. The sequencer then chooses the revision to read at, and raft
// confirms that this revision is current. The objects come from gateway/watchcache if they are in memory, and from
// storage/mvcc otherwise.
//
// # Files
//
//	server.go, config.go, store.go                   the server, its configuration, and the Store interface
//	services.go, service_base.go                     construction of the services, and their shared dependencies
//	http.go                                          HTTP on the client and metrics ports
//	interceptor.go, unary_call.go, server_stream.go  gRPC interceptors for unary calls and streams
//	async_call.go, call_batch.go, read_batch.go      batches of writes and of single-key reads
//	admit.go, list_seats.go                          admission of calls, and release of their seats
//	validate.go, txn_overlap.go, permission.go       checks of requests and permissions
//	translate.go, answer.go, header.go, errors.go    translation of requests, responses and errors
//	codec.go, decode_short.go, encode*.go            protobuf decoding and encoding
//
//	kv.go, range.go, write.go, txn.go, compact.go    the KV service
//	long_list.go, list_part.go                       long lists, sent in parts
//	watch*.go                                        the Watch service: streams, events, progress notifications
//	lease.go, lock*.go, election.go                  the Lease, Lock and Election services
//	auth.go, cluster.go                              the Auth and Cluster services
//	maintenance.go, snapshot.go                      the Maintenance service
//	backup*.go, history.go, search.go, migration.go  the Backup, History, Search and Migration services
//
//	alarms.go, quota.go, corruption_check.go         alarms, space quotas, and corruption checks
//	records.go                                       refresh of cached cluster data
//	stall_guard.go, copy_limit.go                    time limits for stalled clients, backups and snapshots
//	metrics.go, tracing.go, *_log.go                 metrics, traces, and the logs of slow and refused calls
//
// This package encodes messages with the help of gateway/pbencode; gateway/transport frames and sends them.
// In a migration from another cluster, gateway/migrate sends the data, and migration.go receives it.
//
// # Paths of requests
//
// The [Server] accepts and intercepts calls. The services answer them, and have no reference to the Server.
// services.go passes each service its dependencies.
//
// Each method of the API checks its request and its caller (gateway/users), translates the request, calls the
// [Store], and fills in the response header. Here are three examples; the numbers refer to the steps at the top:
//
//	a put    gateway/connmux -> gateway/transport -> call_batch.go, async_call.go -> write.go -> [2] -> [3]
//	a watch  gateway/connmux -> gateway/transport -> server_stream.go -> watch.go, watch_stream.go -> [8]
//	a login  gateway/connmux -> gateway/transport -> unary_call.go -> admit.go -> auth.go -> gateway/users
//
// docs/architecture.md lists the functions of a put. HTTP requests pass through http.go and gateway/httpaccess,
// and reach gateway/health, gateway/pages or gateway/jsonapi. The JSON API and the Lock and Election services work as
// gRPC clients of this same server, through gateway/loopback. None of these subpackages imports package gateway.
//
// # Promises to clients
//
//  1. The answers are those of etcd 3.7.4: messages, error codes and texts, header revisions and
//     names of metrics. Where etcd would crash or contradict itself, the request is refused. Each
//     such place has a comment.
//  2. Malformed requests are refused (validate.go) before they reach the store. If a request causes a panic,
//     only that call fails, with code Internal.
//  3. Everything that clients send has a bound: the bytes of a request, the operations and the
//     depth of a transaction, streams, connections, and the time that a write may wait.
//  4. Keys may appear in log messages. Values never do, because they hold Secrets.
//
// # Concurrency
//
// All methods of a [Server] may be called concurrently. Stop the Server before its Store.
package gateway
