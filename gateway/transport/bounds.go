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
	// maxUploadBytes limits the total size of the uploads (requests larger than streamWindow) that are received at
	// once. Further uploads wait, but each may already have sent streamWindow bytes. To leave room for that data, the
	// limit is below maxIncompleteBytes.
	maxUploadBytes = maxIncompleteBytes / 4 * 3
	// maxIncompleteBytes limits the memory of all incomplete messages.
	maxIncompleteBytes = 128 << 20
	// shortReserve is extra memory, beyond maxIncompleteBytes, for messages that fit into one frame.
	shortReserve = 8 << 20
	// uploadStallTicks is the number of ticks (see Server.ticks) within which a client must send the next 16 KiB of a
	// large request. A slower request loses its upload turn (see [uploads]). One tick would be too short, because the
	// next tick may come right after the turn begins.
	uploadStallTicks = 2
	// callBytes is the approximate memory of a call without its message.
	callBytes = 1 << 10
	// maxHTTPRequests limits the concurrent plain HTTP requests, each of which may buffer a body. net/http has the same
	// limit.
	maxHTTPRequests = 250
	// maxOrphans limits the calls that are still running although their client has canceled them.
	maxOrphans = 1000
	// maxUnsent limits the bytes of output that wait to be written to a connection. Above this limit, the server
	// stops reading from the connection.
	maxUnsent = 1 << 20
	// maxUnreadBytes limits the memory held by answers that the client has not read yet. The limit is per connection
	// and per kind of answer (budget.go).
	maxUnreadBytes = 64 << 20
	// maxCharge caps the number of bytes that one answer counts against a memory [budget]. The cap keeps a single large
	// list from filling the budget and delaying other calls.
	maxCharge = maxUnreadBytes / 8
	// maxOverdrawn is the hard limit of each memory [budget] for a connection's unread answers. At this limit, the
	// server sends errUnread instead of a large answer. maxUnreadBytes is only a soft limit, because some answers are
	// still queued after it is reached (see keptAnswers).
	maxOverdrawn = 4 * maxUnreadBytes
	// streamQueue is the number of queued bytes at which a stream's handler blocks.
	streamQueue = 16 << 10
	// maxIdleFrames limits the number of consecutive frames that make no progress, such as SETTINGS or empty DATA
	// frames. Exceeding the limit closes the connection. The count restarts once idleTime has passed since the first of
	// these frames.
	maxIdleFrames = 1000
	idleTime      = time.Minute
	// largestFrame limits the size of outgoing frames, even if the client accepts larger ones.
	largestFrame = 64 << 10
)
