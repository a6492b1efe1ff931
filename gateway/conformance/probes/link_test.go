package probes

import (
	"io"
	"net"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
)

// chunkBytes is how many bytes a throttled link forwards for each call of link.turn.
const chunkBytes = 32 << 10

// link forwards connections to a member. While narrow is set, each connection forwards one chunk and then waits for a
// call of turn. So the test decides how far the member lags, whatever the machine's speed.
type link struct {
	narrow atomic.Bool
	turns  chan struct{}
	// maxBack is how many bytes the member may send back on a connection before the link cuts it.
	maxBack int64
}

func newLink(t *testing.T, fromURL, toURL string, maxBack int64) *link {
	t.Helper()
	listener, err := net.Listen("tcp", strings.TrimPrefix(fromURL, "http://"))
	require.NoError(t, err)
	t.Cleanup(func() { _ = listener.Close() })
	l := &link{turns: make(chan struct{}), maxBack: maxBack}
	go func() {
		for {
			from, err := listener.Accept()
			if err != nil {
				return
			}
			go l.forward(from, strings.TrimPrefix(toURL, "http://"), t.Context().Done())
		}
	}()
	return l
}

func (l *link) forward(from net.Conn, address string, done <-chan struct{}) {
	defer from.Close()
	to, err := net.Dial("tcp", address)
	if err != nil {
		return
	}
	defer to.Close()
	go func() {
		defer from.Close()
		_, _ = io.CopyN(from, to, l.maxBack)
	}()
	for {
		if _, err := io.CopyN(to, from, chunkBytes); err != nil {
			return
		}
		if l.narrow.Load() {
			select {
			case <-l.turns:
			case <-done:
				return
			}
		}
	}
}

// turn lets one chunk pass, and reports whether a connection was waiting to send it.
func (l *link) turn() bool {
	select {
	case l.turns <- struct{}{}:
		return true
	default:
		return false
	}
}
