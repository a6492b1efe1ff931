// Package call does what all gRPC calls share, whichever service answers them: admission, memory, metrics, traces and time
// limits. Package gateway builds the [Interceptor], and gives it to its gRPC servers.
//
// Every call first passes [Interceptor.Tap], and then [Interceptor.Unary] or [Interceptor.Stream]. The short calls of
// gateway/internal/service/kvsvc have no goroutine of their own. They take the steps of Interceptor.Unary one by one, with a
// [Unary] and a [Claim].
//
// # Files
//
//	interceptor.go     the Interceptor, and the check of a call's metadata
//	unary.go           the interceptor of unary calls; refusals by learners and during a CORRUPT alarm
//	admit.go           admission of calls that have their own goroutine
//	server_stream.go   the interceptor of streams
//	leader_streams.go  cancellation of "require leader" streams when the leader is lost
//	stream_set.go      streams that end together
//
//	claims.go          the source of claims, and the flows of requests
//	claim.go           a call's share of the memory for requests (gateway/internal/memory)
//	turns.go           the order in which a crowd repeats the calls that have lacked memory
//	claim_json.go      the same for the text of the JSON API
//	backstop.go        the measurement of the memory that is really used, and what happens near its limit
//	stall_guard.go     the time limits for streams whose clients have stopped reading or sending (gateway/internal/stall)
//	copy_limit.go      the time limit for a whole backup or snapshot
//
//	metrics.go         metrics, and the classification of requests for their labels
//	tracing.go         OpenTelemetry traces: the traceparent header, sampling and spans
//	slow_log.go        the log of slow calls
//	refusal_log.go     the log of calls that were refused because of a limit
//
// # Invariants
//
//  1. A call that waits for memory holds no seat.
//  2. A unary call keeps its claim until its answer is sent or dropped.
//  3. A panic fails only its call, and releases the call's seats and memory.
//
// # Concurrency
//
// The methods of an Interceptor, of [Claims] and of a [RefusalLog] may be called concurrently. A Unary belongs to the
// goroutine that is serving its call.
package call
