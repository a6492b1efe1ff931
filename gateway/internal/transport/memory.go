package transport

import (
	"context"
	"slices"

	"google.golang.org/grpc"

	"github.com/pebbledash/pebbledash/gateway/internal/memory"
)

// The bounds in bounds.go apply to each connection. This file ties all connections to Config.Memory.

// The messages that clients have stopped reading, and that no claim covers, may take 1/unreadShare of Config.Memory.
const unreadShare = 4

// minWideBytes is the least Config.Memory in which over a thousand uploads can wait with a streamWindow each.
const minWideBytes = 2048 * streamWindow

// firstWindowFor returns Server.firstWindow. A request beyond it costs a round trip, so it is narrow only in little memory.
func firstWindowFor(budget *memory.Budget) int {
	if budget != nil && budget.TotalBytes() >= minWideBytes {
		return streamWindow
	}
	return headWindow
}

func callOf(ctx context.Context) *Call {
	t, _ := grpc.ServerTransportStreamFromContext(ctx).(transportStream)
	return t.call
}

// Serves reports whether this package serves the call that ctx belongs to.
func Serves(ctx context.Context) bool { return callOf(ctx) != nil }

// ClientOf returns the owner of the claims of a call's connection. It returns nil unless Serves(ctx).
func ClientOf(ctx context.Context) *memory.Client {
	if s := callOf(ctx); s != nil {
		return &s.conn.client
	}
	return nil
}

// HoldUntilSent closes the claim when the answer of a unary call is sent or dropped. REQUIRES: Serves(ctx).
func HoldUntilSent(ctx context.Context, claim *memory.Claim) {
	s := callOf(ctx)
	s.conn.mu.Lock()
	defer s.conn.mu.Unlock()
	s.answerClaim = claim
	if s.closed {
		closeClaim(&s.answerClaim)
	}
}

// WaitSent blocks until a stream has sent nearly all its messages, or has ended. It does nothing unless Serves(ctx).
func WaitSent(ctx context.Context) {
	if s := callOf(ctx); s != nil {
		s.waitReady()
	}
}

func closeClaim(claim **memory.Claim) {
	if *claim != nil {
		(*claim).Close()
		*claim = nil
	}
}

// TakeUpload returns the memory with which the request of a unary call has arrived, or nil. The caller must complete or
// release it. Otherwise the call keeps it until its handler returns. bytes is the size of the request.
func TakeUpload(ctx context.Context, bytes int) *memory.Upload {
	if bytes+messagePrefix <= minMaxFrame {
		return nil
	}
	s := callOf(ctx)
	if s == nil {
		return nil
	}
	s.conn.mu.Lock()
	defer s.conn.mu.Unlock()
	upload := s.requestClaim
	s.requestClaim = nil
	return upload
}

// minPeekBytes is how much of a request Config.FlowOf gets at least.
const minPeekBytes = 512

// claimRequestLocked asks for the memory of a request, of which s.body and p have arrived. It returns false if the request
// can neither have it nor wait for it.
func (s *Call) claimRequestLocked(p []byte, totalSize int) bool {
	c := s.conn
	cfg := &c.server.cfg
	received := s.body
	if len(received) < minPeekBytes {
		received = slices.Concat(received, p[:min(len(p), minPeekBytes)])
	}
	flow := s.flowOf(received)
	if received[0] != 0 && totalSize >= headWindow {
		// Only its end tells how large a compressed request becomes.
		totalSize = max(totalSize, min(cfg.MaxMessageBytes, cfg.Memory.TotalBytes()/4))
	}
	upload := new(memory.Upload)
	isAdmitted, err := upload.Begin(cfg.Memory, c.flow, flow, totalSize, min(totalSize, c.server.firstWindow), s.resumeUpload)
	if err != nil {
		return false
	}
	s.requestClaim = upload
	s.awaitsMemory = !isAdmitted && totalSize >= headWindow
	return true
}

// resumeUpload lets a request continue that has waited for its memory.
func (s *Call) resumeUpload() {
	c := s.conn
	c.mu.Lock()
	s.awaitsMemory = false
	if !s.closed && !s.requestComplete {
		s.progressAt = c.server.ticks.Load()
		c.uploads.askLocked(c, s)
	}
	shouldStart := s.startsWhenAdmitted && c.err == nil && c.beginLocked(s)
	c.mu.Unlock()
	if shouldStart {
		c.start([]*Call{s})
	}
	c.flushAsync()
}

func (s *Call) releaseClaimLocked() {
	if s.requestClaim != nil {
		s.requestClaim.Release()
		s.requestClaim = nil
	}
}

// setUnreadLocked records the bytes that the client has stopped reading. It reports whether all clients together have
// left too much unread.
func (c *conn) setUnreadLocked(bytes int) (isTooMuch bool) {
	if c.err != nil {
		bytes = 0
	}
	total := c.server.unreadBytes.Add(int64(bytes - c.unreadBytes))
	c.unreadBytes = bytes
	budget := c.server.cfg.Memory
	return budget != nil && total > int64(budget.TotalBytes()/unreadShare)
}
