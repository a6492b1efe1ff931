package transport

import (
	"encoding/binary"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/gateway/internal/memory"
)

// A long message of a stream arrives as a memory.Upload, like a unary request. While it waits, the stream gets no more
// window. The upload ends when the handler takes the message, so a handler must count what it keeps.

// maxIdleBufferBytes is the size of a buffer that a stream keeps for its next message.
const maxIdleBufferBytes = 4 << 10

// errNoStreamMemory has the code with which etcd's clients open their streams again.
var errNoStreamMemory = status.Error(codes.Unavailable, "pebbledash: too many long requests are waiting for memory; try again")

// claimLocked asks for the memory of the message that is arriving, if that is long. addedBytes have just arrived.
func (in *incoming) claimLocked(addedBytes int) error {
	s := in.call
	c := s.conn
	cfg := &c.server.cfg
	received := in.current[in.at:]
	if cfg.Memory == nil || s.request.http || len(received) < minMaxFrame {
		return nil
	}
	length := binary.BigEndian.Uint32(received[1:])
	totalSize := messagePrefix + int(length)
	if uint64(length) > uint64(cfg.MaxMessageBytes) || totalSize <= len(received) {
		return nil
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(received)/minMaxFrame > (len(received)-addedBytes)/minMaxFrame || !in.isClaimed {
		s.progressAt = c.server.ticks.Load()
	}
	if in.isClaimed || s.closed {
		return nil
	}
	upload := new(memory.Upload)
	headBytes := min(totalSize, len(received)+in.window)
	claimedBytes := min(totalSize, cfg.Memory.TotalBytes()/2) // The client tries again, so the message must fit some time.
	isAdmitted, err := upload.Begin(cfg.Memory, c.flow, s.flowOf(received), claimedBytes, headBytes, func() { in.resume(upload) })
	if err != nil {
		return errNoStreamMemory
	}
	s.requestClaim = upload
	in.isClaimed = true
	if !isAdmitted {
		in.waiting.Store(upload)
	}
	return nil
}

// resume lets a message continue that has waited for its memory.
func (in *incoming) resume(upload *memory.Upload) {
	c := in.call.conn
	in.mu.Lock()
	defer in.mu.Unlock()
	c.mu.Lock()
	if in.waiting.CompareAndSwap(upload, nil) {
		in.call.progressAt = c.server.ticks.Load()
	}
	c.mu.Unlock()
	in.consumedLocked(0)
}

// isUploadingLocked reports whether a stream has memory for a message that its client has yet to finish.
func (s *Call) isUploadingLocked() bool {
	return s.incoming != nil && s.requestClaim != nil && s.incoming.waiting.Load() == nil
}

// endMessage gives up the claim and the large buffers of the message that the handler is taking.
func (in *incoming) endMessage() {
	if cap(in.current) <= maxIdleBufferBytes {
		return
	}
	in.mu.Lock()
	defer in.mu.Unlock()
	if rest := in.current[in.at:]; len(rest) <= maxIdleBufferBytes/2 {
		in.current = append([]byte(nil), rest...)
		in.at = 0
	}
	if len(in.arrived) == 0 && cap(in.arrived) > maxIdleBufferBytes {
		in.arrived = nil
	}
	if in.isClaimed {
		in.isClaimed = false
		c := in.call.conn
		c.mu.Lock()
		in.waiting.Store(nil)
		in.call.releaseClaimLocked()
		c.mu.Unlock()
		in.consumedLocked(0)
	}
}
