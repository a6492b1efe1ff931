// Package transport serves gRPC by an HTTP/2 of our own. gateway has it behind the doors of
// the clients' ports (gateway/door.go), with every service as it was generated: a [Server]
// takes a grpc.ServiceDesc as grpc.Server does, and gives handlers the same contexts, streams,
// interceptors and errors. --grpc-transport=grpc-go has grpc-go's server in its place.
// Requests that are not gRPC's go to an http.Handler (http.go).
//
// # Why
//
// Where a call is short, most of what it costs is what lies around it: goroutines that wake
// each other, memory for each header, and writes to the socket. Here one goroutine reads a
// connection. What one read has brought is one batch: all frames are taken first, then the
// calls that are complete are started, and what is answered at once goes out in one write.
// Header fields are looked at once, when they come into the table of the connection, and
// calls whose fields are the same share all that was made of them (hpack.go, request.go).
//
//	socket ── input ──> frames ──> calls ──> handlers
//	                    receive.go   request.go  server.go, stream.go
//	socket <── output <── frames <── queues <── answers
//	          send.go      encode.go   call.go
//
// # Protocol
//
// HTTP/2 is RFC 9113, HPACK RFC 7541. What is easily got wrong:
//
//  1. The acknowledgement of SETTINGS comes before anything that they have permitted.
//  2. A change of the initial window also changes the windows of open streams.
//  3. What still comes of a stream that we have reset is no mistake. Its header block is
//     decoded all the same: the table is one for the connection.
//  4. Header blocks are sent in the order in which they were encoded.
//  5. An answer that ends before its request has come whole is followed by a reset without an
//     error, so that the client may stop sending.
//  6. Before a connection is closed the client has a moment to read why: to close it while
//     something is unread takes back what was sent.
//  7. A connection that is drained ends in three steps (closing.go), so that no call is lost.
//  8. The window of the connection is opened again at once, whoever takes the messages; a
//     stream's when its handler has taken them.
//  9. A reset of a stream that was never opened is ignored, against RFC 9113: gRPC's core in C
//     sends it for a call that is given up before it is sent.
//  10. A header list is no larger than the client's SETTINGS_MAX_HEADER_LIST_SIZE: the text of a
//     status is cut, and metadata is refused.
//
// # Bounds
//
// A client can have no more than this, which is in bounds.go:
//
//  1. A header block: 64 KiB, in frames of which not too many are empty; the same for the
//     fields that it stands for. One that is larger ends the connection, or the call.
//  2. Calls at a time: Config.MaxStreams; more are refused. Calls that it has given up and that
//     still run count up to 1,000: then it is not read from until they have ended.
//  3. Messages on their way: a stream's window each, and 64 at a time that are larger; 128 MiB
//     altogether, past which a call is reset.
//  4. Unary answers that it has not taken: three budgets of 64 MiB (budget.go). Calls that have begun
//     and cannot be repeated may fill theirs to 256 MiB; past that, a long answer is replaced by an
//     error. A stream queues one message. Past 64 MiB for all streams, stalled ones are reset.
//  5. What it does not read from the socket: 1 MiB, past which it is not read from either. If it
//     has read nothing for Config.WriteTimeout the connection is closed. A client may be slow: what
//     is left in the socket says whether it reads (keepalive.go).
//  6. Frames that bring nothing: 1,000 in a minute, one after the other; to give up a call is
//     none. Pings: two that come earlier than Config.KeepaliveMinTime after the last, unless
//     something was sent in between.
//
// Who is slow to read pays with its own connection: nobody who answers calls of others waits
// for it.
//
// # Waits
//
// Every wait has an event that ends it, and no call waits while nothing is queued
// (TestNoCallWaitsForNothing). A reset, the call's deadline and the end of the connection end each wait
// of a call that is not answered yet. "Late" is after Config.WriteTimeout without progress, and "early"
// after a twelfth of it (stall.go).
//
//  1. A new call waits while the budget of keptAnswers is full. dischargeLocked starts it. If the client
//     never reads, see 3. TestPostponedCallsResume.
//  2. A read whose answer was dropped waits for room in its budget. dischargeLocked starts it again. If
//     the client never reads, see 3. TestBurstOfReads.
//  3. A queued answer waits for the windows and for its turn in the line. WINDOW_UPDATE, SETTINGS and the
//     end of a write send it on. If the client never reads, it is reset: early if a call waits for its
//     budget and its own window is shut, else late. TestStalledAnswers.
//  4. SendMsg and a page's Write wait until the stream's queue is short. sentLocked wakes them. If the client
//     never reads, the stream is reset early while all streams queue more than 64 MiB. Otherwise it
//     stays, and nothing waits for it. TestUnreadStreams, TestHTTP.
//  5. Long.Wait waits as in 4, but a unary call is reset late in any case. TestSendersAreWoken.
//  6. A large upload waits for one of 64 turns. endTurnLocked passes a turn on when its upload ends, or
//     brings less than 16 KiB in two ticks. TestStalledUploads.
//  7. A unary call waits for the rest of its message. DATA completes it, and a second message refuses it.
//     If the client never sends, it is reset: early while such messages hold more than 64 MiB, else late.
//     TestStalledUploadsGiveMemoryBack, TestSecondMessage.
//  8. RecvMsg and a request's Body wait for DATA, or for the handler to return. If the client never sends,
//     the stream stays, and nothing waits for it. TestReceiverEndsWithHandler.
//  9. The writer waits for the socket. If the client never reads, the connection is closed late.
//     TestSlowReader.
//  10. The reader waits while 1 MiB is unwritten. The writer wakes it; see 9. TestReaderWaitsForWriter.
//  11. The reader waits while 1,000 canceled calls run. Their contexts have ended, and returnedLocked
//     wakes it. TestReaderWaitsForOrphans.
//  12. The reader waits for the socket. If the client never sends, Config.HandshakeTimeout or an
//     unanswered ping closes the connection. TestSilentClient.
//  13. The answer to a ping waits for other output, or for a timer. TestLonePingIsAnswered. That to
//     grpc-go's window probe waits for 32 KiB of output, or for a tick. TestWindowProbe.
//  14. A draining connection waits for the answer to its ping, for its calls, and for the client to close.
//     Ticks end the first and the last wait. TestClientStays, TestLastAnswerNotTaken.
//  15. GracefulStop waits for connections and handlers. Stop ends them. TestStopEndsGracefulStop.
//  16. A message waits while a stream of its connection is corked. The last Uncork or a timer writes it.
//     TestCorksEnd.
//
// # Who may call
//
// All methods of a Server may be called concurrently, but services are registered before
// Serve. A handler's stream is used as gRPC says: by one goroutine that sends and one that
// receives.
package transport
