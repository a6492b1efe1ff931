package transport

import "time"

// MaxShort is the size limit for answers that use the fast encoder, [Config.EncodeShort].
const MaxShort = 4 << 10

// These limits apply to each connection. doc.go describes what happens when a limit is reached.
const (
	// headWindow is the least receive window with which a stream begins (see Server.firstWindow).
	headWindow = defaultWindow
	// streamWindow is the receive window of a stream whose handler reads much. connWindow is that of the whole connection.
	streamWindow = 256 << 10
	connWindow   = 4 << 20
	// maxHeaderBlock limits the size of an encoded header block. maxHeaderList limits its size after decoding.
	maxHeaderBlock = 64 << 10
	maxHeaderList  = 64 << 10
	// maxUploads limits the concurrent uploads. An upload is a request that is larger than its first window.
	maxUploads = 64
	// maxUploadBytes limits the total size of the active uploads. Further uploads must wait. The limit is below
	// maxIncompleteBytes, to leave room for the data that waiting uploads have already sent.
	maxUploadBytes = maxIncompleteBytes / 2
	// maxIncompleteBytes limits the total memory used by incomplete messages.
	maxIncompleteBytes = 128 << 20
	// shortReserve is extra memory, beyond maxIncompleteBytes, for messages that fit into one frame.
	shortReserve = 8 << 20
	// uploadStallTicks is how many clock ticks an upload may take to deliver its next 16 KiB. A slower upload stops
	// counting as active, so that a waiting upload can start. The value is 2 because the first tick may come at once.
	uploadStallTicks = 2
	// callBytes estimates how much memory a call uses, excluding its message.
	callBytes = 1 << 10
	// maxHTTPRequests limits the concurrent plain HTTP requests, each of which may buffer a body. net/http has the same
	// limit.
	maxHTTPRequests = 250
	// maxOrphans limits the calls that are still running although their client has canceled them.
	maxOrphans = 1000
	// maxUnsent limits the buffered output. Above this limit, the server stops reading from the connection.
	maxUnsent = 1 << 20
	// maxUnreadBytes limits the total size of the answers that the client has not read yet (see budget.go).
	maxUnreadBytes = 64 << 20
	// maxCharge caps how much one answer counts toward maxUnreadBytes, so that one large list cannot delay other calls.
	maxCharge = maxUnreadBytes / 8
	// hardMaxUnreadBytes is the hard limit of the [budget]. Beyond it, the client gets an error instead of a large
	// answer.
	//
	// Unread answers can exceed maxUnreadBytes because the server keeps the answers of the calls that have begun.
	hardMaxUnreadBytes = 4 * maxUnreadBytes
	// maxStreamQueueBytes limits a stream's send queue. The stream's handler blocks once this many bytes are queued.
	maxStreamQueueBytes = 16 << 10
	// maxIdleFrames guards against floods of useless frames, such as empty DATA frames. A client that sends more than
	// this many in a row within idleTime is disconnected.
	maxIdleFrames = 1000
	idleTime      = time.Minute
	// largestFrame limits the size of outgoing frames, even if the client accepts larger ones.
	largestFrame = 64 << 10
)
