package transport

import "time"

// MaxShort is the maximum size of an answer that Config.Short encodes.
const MaxShort = 4 << 10

// These limits apply to each connection. doc.go describes what happens when a limit is reached.
const (
	// streamWindow is the receive window of each stream. connWindow is that of the whole connection.
	streamWindow = 256 << 10
	connWindow   = 4 << 20
	// maxHeaderBlock limits the size of an encoded header block. maxHeaderList limits its size after decoding.
	maxHeaderBlock = 64 << 10
	maxHeaderList  = 64 << 10
	// maxUploads limits the concurrent uploads. An upload is a request that is larger than a stream's window.
	maxUploads = 64
	// maxUploadBytes limits the total size of the active uploads. The rest of maxIncompleteBytes is left for waiting
	// uploads, which hold up to streamWindow bytes each.
	maxUploadBytes = maxIncompleteBytes / 4 * 3
	// maxIncompleteBytes limits the memory of all incomplete messages.
	maxIncompleteBytes = 128 << 20
	// shortReserve is extra memory, beyond maxIncompleteBytes, for messages that fit into one frame.
	shortReserve = 8 << 20
	// An upload loses its turn if its next 16 KiB do not arrive within uploadStallTicks. A single tick would not do: it
	// may come right after the turn begins.
	uploadStallTicks = 2
	// callBytes is the approximate memory of a call without its message.
	callBytes = 1 << 10
	// maxHTTPRequests limits the concurrent plain HTTP requests, each of which may buffer a body. net/http has the same
	// limit.
	maxHTTPRequests = 250
	// maxOrphans limits the calls that are still running although their client has canceled them.
	maxOrphans = 1000
	// maxUnsent is the size of the unwritten output above which the server stops reading from the connection.
	maxUnsent = 1 << 20
	// maxUnreadBytes limits the memory of the unread answers in each [budget].
	maxUnreadBytes = 64 << 20
	// maxCharge caps how much one answer counts toward maxUnreadBytes, so that one large list cannot delay other calls.
	maxCharge = maxUnreadBytes / 8
	// maxOverdrawn is the hard limit on unread answers (see errUnread). Answers to writes are queued even beyond
	// maxUnreadBytes, because a write cannot be run again.
	maxOverdrawn = 4 * maxUnreadBytes
	// streamQueue is the number of queued bytes at which a stream's handler blocks.
	streamQueue = 16 << 10
	// The server closes a connection that sends more than maxIdleFrames idle frames in a row within idleTime. See
	// conn.idleFrames.
	maxIdleFrames = 1000
	idleTime      = time.Minute
	// largestFrame limits the size of outgoing frames, even if the client accepts larger ones.
	largestFrame = 64 << 10
)
