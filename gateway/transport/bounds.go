package transport

import "time"

// MaxShort is how long an answer may be that Config.Short encodes.
const MaxShort = 4 << 10

// What a connection may cost. doc.go says what happens at each bound.
const (
	// streamWindow is how much a client may send ahead on a stream, connWindow on all.
	streamWindow = 256 << 10
	connWindow   = 4 << 20
	// maxHeaderBlock bounds a header block as it comes, maxHeaderList what it stands for.
	maxHeaderBlock = 64 << 10
	maxHeaderList  = 64 << 10
	// maxUploads is how many messages may come at a time that are larger than a stream's
	// window, and maxUnfinished the memory of all that are not complete.
	maxUploads    = 64
	maxUnfinished = 128 << 20
	// shortReserve is memory beyond maxUnfinished for messages no longer than a frame.
	shortReserve = 8 << 20
	// turnTicks is after how many ticks without a frame's worth of bytes an upload loses its turn. The
	// first tick may be near.
	turnTicks = 2
	// callBytes is about what a call takes besides its message.
	callBytes = 1 << 10
	// maxPages bounds the requests other than gRPC, whose handlers may each buffer a body. net/http
	// allows as many.
	maxPages = 250
	// maxOrphans is how many calls may run that their client has given up.
	maxOrphans = 1000
	// maxUnsent is what may wait to be written besides calls' messages: behind it the client
	// is not read from.
	maxUnsent = 1 << 20
	// maxUntaken is the size of each budget for unread answers (budget.go). One answer counts for at
	// most maxCharge, so that a single large list delays no other call.
	maxUntaken = 64 << 20
	maxCharge  = maxUntaken / 8
	// maxOverdrawn is how far calls that cannot be repeated may fill a budget.
	maxOverdrawn = 4 * maxUntaken
	// streamQueue is what a stream may have waiting before its handler has to.
	streamQueue = 16 << 10
	// maxIdleFrames is how many frames may come one after the other, within idleTime, that bring
	// nothing.
	maxIdleFrames = 1000
	idleTime      = time.Minute
	// largestFrame bounds the frames that are sent, whatever the client takes.
	largestFrame = 64 << 10
)
