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
	// maxUploadBytes limits the total size of the uploads in progress, to three quarters of maxIncompleteBytes. The
	// last quarter is for waiting uploads, which may each have sent streamWindow bytes already.
	maxUploadBytes = maxIncompleteBytes / 4 * 3
	// maxIncompleteBytes limits the memory of all incomplete messages.
	maxIncompleteBytes = 128 << 20
	// shortReserve is extra memory, beyond maxIncompleteBytes, for messages that fit into one frame.
	shortReserve = 8 << 20
	// uploadStallTicks is the timeout, in ticks (see Server.ticks), for each 16 KiB of a large request. If the client
	// is slower, the request loses its turn to upload (see [uploads]). One tick would be too short, because the next
	// tick may come right after the turn begins.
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
	// maxCharge is the most bytes that one answer counts toward maxUnreadBytes, however large the answer is. Otherwise
	// one large list could use up that limit and delay other calls.
	maxCharge = maxUnreadBytes / 8
	// maxOverdrawn is the hard limit behind the soft limit maxUnreadBytes. At the soft limit, a read's answer can be
	// dropped and the read run again later. A write cannot be run again, so its answer can exceed the soft limit. At
	// the hard limit, errUnread replaces a large answer.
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
