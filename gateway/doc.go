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
//	service_base.go        the dependencies that this package's services share
//	http.go                HTTP on the client and metrics ports
//	probe_target.go        the member's answers to health probes
//
//	interceptor.go         the check of a call's metadata, which every call passes first
//	unary_call.go          the interceptor of unary calls; refusals by learners and during a CORRUPT alarm
//	server_stream.go       the interceptor of streams
//	leader_streams.go      cancellation of "require leader" streams when the leader is lost
//	stream_set.go          streams that end together
//	async_call.go          a write or a single-key read that has no goroutine of its own
//	call_batch.go          starting async calls in batches, and answering a batch's writes
//	read_batch.go          the goroutines that answer the reads of a batch
//	admit.go               admission of calls that have their own goroutine, including lists
//	list_seats.go          the seats and the CPU slot that a list request holds until its answer is sent
//	claim.go               a call's share of the memory for requests (gateway/internal/memory)
//	claim_json.go          the same for the text of the JSON API
//	backstop.go            the measurement of the memory that is really used, and what happens near its limit
//	permission.go          the identity of callers, and the login of HTTP clients
//
//	kv.go                  the KV service: Put and DeleteRange
//	range.go               Range and RangeStream
//	txn.go, compact.go     Txn and Compact
//	write.go               the steps that all writes share
//	long_list.go           a long answer to Range, streamed as it is read from the store
//	key_list.go            a long answer to Range without values, encoded in one pass
//
//	lease.go               the Lease service
//	lease_keepalive.go     its stream of renewals
//	history.go, search.go  the history and the search for HTTP handlers
//	mirror.go              what a mirror refuses, and the connection over which it writes to itself
//
//	quota.go               space quotas, which raise the NOSPACE alarm
//	quota_growth.go        the same quotas, for writes that come through other members
//	corruption_check.go    periodic comparison of the members, which raises the CORRUPT alarm
//	stall_guard.go         the time limits for streams whose clients have stopped reading or sending (gateway/internal/stall)
//	copy_limit.go          the time limit for a whole backup or snapshot
//	metrics.go             metrics, and the classification of requests for their labels
//	tracing.go             OpenTelemetry traces: the traceparent header, sampling and spans
//	slow_log.go            the log of slow calls
//	refusal_log.go         the log of calls that were refused because of a limit
//
// This package serves KV and Lease. The other services are below gateway/internal/service.
// gateway/internal/request checks and translates requests, and gateway/internal/rpcerr translates errors.
// gateway/internal/grpccodec encodes messages, and gateway/internal/transport frames and sends them.
//
// # Paths of requests
//
// The [Server] accepts and intercepts calls. The services answer them, and have no reference to the Server.
// services.go passes each service its dependencies.
//
// Each method of the API checks its request and its caller (gateway/internal/users), translates the request, calls the
// [Store], and fills in the response header. Here are three examples; the numbers refer to the steps at the top:
//
//	a put    gateway/serving/connmux -> gateway/internal/transport -> call_batch.go, async_call.go -> write.go -> [2] -> [3]
//	a watch  gateway/serving/connmux -> gateway/internal/transport -> server_stream.go -> watchsvc -> [8]
//	a login  gateway/serving/connmux -> gateway/internal/transport -> unary_call.go -> admit.go -> authsvc -> gateway/internal/users
//
// docs/architecture.md lists the functions that a put passes through.
//
// HTTP requests pass through http.go and gateway/serving/httpaccess, and reach gateway/serving/health, gateway/serving/pages or
// gateway/serving/jsonapi. The JSON API and the Lock and Election services work as gRPC clients of this same server, through
// gateway/internal/loopback. None of these subpackages imports package gateway.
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
