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
	// maxUploads limits how many messages larger than a stream's window may be received at once. maxUnfinished
	// limits the memory of all incomplete messages.
	maxUploads    = 64
	maxUnfinished = 128 << 20
	// shortReserve is extra memory, beyond maxUnfinished, for messages that fit into one frame.
	shortReserve = 8 << 20
	// turnTicks is how many server ticks an upload may go without sending a full frame. After that, it must give up its
	// turn to a waiting upload. The value is 2 rather than 1, because the first tick may occur immediately.
	turnTicks = 2
	// callBytes is the approximate memory of a call without its message.
	callBytes = 1 << 10
	// maxPages bounds the concurrent non-gRPC requests, because each handler may buffer a body. net/http
	// has the same limit.
	maxPages = 250
	// maxOrphans limits the calls that are still running although their client has canceled them.
	maxOrphans = 1000
	// maxUnsent limits the unwritten output. Above it, the server stops reading from the connection.
	maxUnsent = 1 << 20
	// maxUntaken is the size of each budget for unread answers (budget.go). One answer counts for at
	// most maxCharge, so that a single large list delays no other call.
	maxUntaken = 64 << 20
	maxCharge  = maxUntaken / 8
	// maxOverdrawn limits how far a budget may be overdrawn. The answers of calls that cannot be repeated are queued
	// even if their budget is full. But once the budget holds maxOverdrawn bytes, a long answer is replaced by
	// errUnread.
	maxOverdrawn = 4 * maxUntaken
	// streamQueue is the number of queued bytes at which a stream's handler blocks.
	streamQueue = 16 << 10
	// maxIdleFrames limits the frames that make no progress. A client may send this many in a row within idleTime.
	maxIdleFrames = 1000
	idleTime      = time.Minute
	// largestFrame limits the size of outgoing frames, even if the client accepts larger ones.
	largestFrame = 64 << 10
)
