// Package transport is a gRPC server with its own HTTP/2 implementation. Package gateway serves the client ports with
// it. A [Server] registers generated services as grpc.Server does, and gives handlers the same contexts, streams,
// interceptors and errors. Requests other than gRPC go to an http.Handler.
// gateway/serving/connmux does the TLS handshake, and diverts connections that are not HTTP/2.
//
// # Why
//
// Most of the cost of a short call is overhead: goroutine wake-ups, allocations for headers, and writes to the socket.
// In this package, one goroutine reads a connection and treats the data of each socket read as a batch. It parses all
// frames, starts the calls that are complete, and sends the immediate answers in one write. A header field is parsed
// once, when it enters the connection's HPACK table, and calls with the same fields share the result.
//
// So a member needs 0.6 to 0.7 of the CPU that it needs with grpc-go: 77 µs instead of 130 for a transaction of 1 KiB
// from 64 clients, and 610 µs instead of 875 at 100 writes a second. Commit c1c3d6b92 has both servers. For these
// figures a single member ran with each, and both were loaded at the same time.
//
//	socket ── input ──> frames ──> calls ──> handlers
//	                    receive.go  call_start.go  call.go, stream.go
//	socket <── output <── frames <── queues <── answers
//	          send.go      header_encode.go   call.go
//
// # Files
//
//	server.go         the Server and its Config: services, accept loop, workers, coarse clock, and stopping
//	conn.go           a client's connection: its state, its start and end, and the removal of its calls
//	closing.go        the steps of a graceful close
//	socket_*.go       direct access to the socket, and the size of its send queue
//	frame.go          HTTP/2 constants, connection errors, and the encoding of frames
//
//	input.go          the read buffer
//	receive.go        the read loop, the dispatch of frames, and incoming HEADERS frames
//	upload.go         incoming DATA frames, and a limit on concurrent large requests
//	control.go        settings, window updates, resets and priorities
//	keepalive.go      pings, their delayed acks, and the periodic check for dead connections
//	hpack.go          decoding of header blocks
//	field.go          one header field: its kind and its parsed value
//	request.go        a call's parsed header list, and the cache of such lists
//
//	call_start.go     the start of a call: creation, admission, registration and dispatch
//	call.go           a Call: its state, its unary request and answer, the queuing of its data, and its end
//	codec.go          encoding, decoding and compression of messages
//	expansion.go      the wait for the memory that a request needs once it is decoded
//	context.go        a call's context and response metadata
//	deadline.go       the timer that enforces the deadlines of a connection's calls
//	batch_handler.go  handlers that take and answer calls in batches
//	stream.go         streaming calls as their handlers see them
//	incoming.go       the buffer of a stream's received data
//	stream_upload.go  the memory of a stream's long messages
//	long_message.go   answers that are sent while they are produced
//	http.go           plain HTTP requests on a gRPC connection
//
//	header_encode.go  encoding of response headers, trailers and statuses
//	send.go           outgoing DATA frames, flow control, and flushes to the socket
//	output.go         the write buffer
//	cork.go           combined writes for many streams
//
//	bounds.go         the constants that limit a connection
//	budget.go         the budget for unread answers that have no claim
//	memory.go         the memory that all connections share
//	stall.go          resets of stalled calls
//	shed.go           resets of the largest calls, when the process is nearly out of memory
//
// # Protocol
//
// RFC 9113 specifies HTTP/2, and RFC 7541 specifies HPACK. These rules are easy to get wrong:
//
//  1. SETTINGS are acknowledged before any frame that depends on them is sent.
//  2. A change of the initial window also changes the windows of open streams.
//  3. It is not an error if frames arrive for a stream that we have reset. The header blocks of such a stream
//     are still decoded, because all streams share the HPACK table.
//  4. Header blocks are sent in the order in which they were encoded.
//  5. If an answer ends before its request is complete, RST_STREAM with NO_ERROR follows, so that the client
//     can stop sending.
//  6. The client gets a short time to read GOAWAY before the connection is closed. The delay is needed because
//     closing a socket that has unread input also discards its output.
//  7. Draining a connection takes three steps (closing.go), so that no call is lost.
//  8. The connection's window is reopened as data arrives, in steps of 1 MiB. A streaming call's window is reopened
//     when its handler has consumed the data.
//  9. The server ignores a reset of a stream that was never opened, although RFC 9113 makes it an error. gRPC's
//     C core sends such a reset for a call that is canceled before it is sent.
//  10. A header list must not exceed the client's SETTINGS_MAX_HEADER_LIST_SIZE. The server truncates a status
//     message that does not fit, and refuses to add metadata that does not fit.
//
// # Bounds
//
// These limits apply to each connection (bounds.go):
//
//  1. A header block: 64 KiB, both encoded and decoded. A larger block ends the connection or the call.
//  2. Concurrent calls: Config.MaxStreams. Further calls are refused. While 1,000 canceled calls are still
//     running, the server stops reading from the connection.
//  3. Partly received messages: 128 MiB. A call that would exceed this limit is reset. Small messages (up to 16 KiB)
//     may use a reserve of another 8 MiB. Messages that exceed a stream's first window take turns: at most 64
//     are received at a time, with at most 64 MiB in total. A message above 64 MiB is received alone. The first window
//     has 256 KiB, or 64 KiB if Config.Memory is below 512 MiB. A message that waits for Config.Memory counts as 64 KiB.
//  4. Answers that the client has not read: 64 MiB, and those with a claim. See the next section.
//  5. Unwritten output: 1 MiB. Above this limit, the server stops reading from the connection. If the client
//     reads nothing for Config.WriteTimeout, the connection is closed. A client that reads slowly stays
//     connected, because the server sees the client's progress in the socket's send queue (keepalive.go).
//  6. Useless frames, such as empty DATA frames: 1,000 in a row within a minute.
//  7. Pings that come too early: the third closes the connection. A ping is too early if it follows the previous ping
//     within Config.KeepaliveMinTime, and the server has sent nothing in between.
//
// A slow client delays only its own connection. Goroutines that answer other clients never wait for it.
//
// # Unread answers
//
// An answer stays in memory until the client reads it. An answer above memory.FreeBytes has a claim on Config.Memory,
// which its handler passes to [HoldUntilSent]. That account has a cap for each connection, and delays only the calls that
// need a claim. So writes and short reads continue behind a proxy whose other clients have stopped reading.
//
// The other answers count in the connection's budget of 64 MiB (budget.go). When it is full, new calls wait. Calls that
// are already running can overdraw it, up to 256 MiB. Beyond that, the client gets an error in place of an answer above
// 16 KiB.
//
// Streaming calls have no budget, because each of them buffers only about one message. A stream is stalled if the
// client has stopped reading it. If the stalled streams hold more than 64 MiB together, the server resets some of them.
// Each stream counts as at most 8 MiB in this sum, so that a single huge message cannot cause a reset.
//
// # Waits
//
// The list below names each wait, the event that ends it, and the tests that cover it. An unanswered call also stops
// waiting when it is reset, its deadline passes, or the connection ends. TestNoMissedWakeups checks for missed
// wake-ups.
//
// Two timeouts limit the time without progress (stall.go). The long timeout is Config.WriteTimeout, and the short
// timeout is a twelfth of that. A tick is a step of the server's coarse clock, and lasts at most a second. The reader
// and the writer are the goroutines that read and write the connection.
//
//  1. A new call waits while the budget is full. releaseBudgetLocked starts the call when
//     there is room. If the client never reads, see wait 3. TestPostponedCallsResume.
//  2. A call whose answer needs a claim waits in its handler. The memory comes back when other calls end. If their
//     client never reads, see wait 3. TestBurstOfReads.
//  3. A queued answer waits for the flow-control windows and for its turn to send. It resumes on WINDOW_UPDATE,
//     on SETTINGS, or when a write ends. If the client never reads, the call is reset after the long timeout.
//     If another call waits for the budget and the stream's window is closed, the short timeout applies
//     instead. TestStalledAnswers.
//  4. SendMsg and the Write of a plain HTTP response wait until the stream's queue is short. afterSendLocked wakes
//     them. If the client never reads, the stream normally stays open and blocks nothing else. But if the stalled
//     streams together queue more than 64 MiB, the stream is reset after the short timeout. An HTTP response is also
//     reset at its write deadline. TestUnreadStreams, TestHTTP, TestWriteDeadline.
//  5. LongMessage.Wait blocks until the stream's queue is short. If the client never reads, a unary call is reset
//     after the long timeout. TestSendersAreWoken.
//  6. A large upload first waits for Config.Memory, and holds only its first window meanwhile. resumeUpload ends that
//     wait, or the call is refused after the long timeout. TestUploadsWaitForMemory, TestWideFirstWindow.
//     Then it waits for a slot. At most 64 uploads, totaling at most 64 MiB, run at a time. When an
//     upload ends, or delivers less than 16 KiB in two ticks, releaseSlotLocked gives its slot to another upload.
//     TestStalledUploads.
//  7. A unary call waits for the remaining DATA frames of its request. If the client never sends them, the call is
//     reset after the long timeout. If incomplete messages hold more than 64 MiB, the short timeout applies instead.
//     TestStalledUploadsGiveMemoryBack, TestSecondMessage.
//  8. RecvMsg and reads of an HTTP request's Body wait for DATA. If they run on a goroutine that outlives the handler,
//     they fail when the handler returns. If the client never sends, the stream stays open and blocks nothing else.
//     TestReceiverEndsWithHandler.
//  9. The writer waits for the socket. If the client never reads, the connection is closed after the long
//     timeout. TestSlowReader.
//  10. The reader waits while 1 MiB is unwritten. The writer wakes it; see wait 9. TestReaderWaitsForWriter.
//  11. The reader waits while 1,000 canceled calls are still running. Their contexts have ended, and
//     handlerReturnedLocked wakes the reader. TestReaderWaitsForOrphans.
//  12. The reader waits for the socket. If the client never sends, Config.HandshakeTimeout or an
//     unanswered ping closes the connection. TestSilentClient.
//  13. The ack of a ping waits to share a write with other output. A timer ends the wait. TestLonePingIsAnswered.
//     grpc-go also sends pings to measure bandwidth, and pings again right after each ack. To slow these pings down,
//     their acks wait for 32 KiB of output, or for a tick. TestWindowProbe.
//  14. A draining connection waits for the answer to its ping, for its calls, and for the client to close.
//     If the client does not answer the ping or does not close, the wait ends after some ticks.
//     TestGracefulStopWithIdleClient, TestGracefulStopWithUnreadAnswer.
//  15. GracefulStop waits for connections and handlers. Calling Stop ends the wait. TestStopEndsGracefulStop.
//  16. A message waits to share a write with other streams that are about to send (see [Corker]). The write happens
//     when all these streams have called Uncork, or when a timer fires. TestCorkIsReleasedWithoutUncork.
//
// # Concurrency
//
// All methods of a Server may be called concurrently, but services must be registered before Serve. As in grpc-go, one
// goroutine may send on a stream while another receives.
package transport
