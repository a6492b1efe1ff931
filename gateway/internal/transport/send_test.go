package transport

import (
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/mem"
)

// A steady stream of short answers must not starve older calls. This holds whether the bottleneck is the
// flow-control window or the socket.
func TestNewCallsDoNotStarveOldOnes(t *testing.T) {
	const short = minMaxFrame / 2
	for name, round := range map[string]func(c *conn, answer func(size int) *Call){
		"window": func(c *conn, answer func(int) *Call) {
			answer(short)
			c.sendWindow += short
		},
		"socket": func(c *conn, answer func(int) *Call) {
			c.sendWindow = 1 << 30
			for range maxOutput / short { // Fill the output buffer.
				answer(short)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			c := New(Config{}).newConn(&scriptedConn{}, nil)
			c.sendWindow = 0
			answer := func(size int) *Call {
				s := &Call{conn: c, request: &request{}, id: 1, sendWindow: 1 << 30, headerSent: true}
				s.sendLocked(nil, mem.BufferSlice{mem.SliceBuffer(make([]byte, size))})
				return s
			}
			old := []*Call{answer(4 * minMaxFrame)}
			for range 5 {
				old = append(old, answer(short))
			}
			require.Len(t, old, c.activeCalls.Len())
			for range 100 {
				round(c, answer)
				c.pumpLocked()
				c.out = nil
			}
			require.Positive(t, c.activeCalls.Len(), "the connection is not saturated")
			for i, s := range old {
				require.Zero(t, s.queued, "call %d", i)
			}
		})
	}
}

// Frames that have only padding must not use up a stream's receive window.
func TestPaddingDoesNotExhaustWindow(t *testing.T) {
	s := &Call{conn: New(Config{}).newConn(&scriptedConn{}, nil), id: 1}
	s.openStream()
	for range 2 * streamWindow / 256 {
		require.True(t, s.incoming.put(nil, 256))
	}
}
