package probes

import (
	"io"
	"net"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
)

// chunkBytes is how many bytes a throttled link forwards for each call of link.passChunk.
const chunkBytes = 32 << 10

// link is a proxy in front of a member. It lets a test control how far the member lags, on a machine of any speed.
type link struct {
	// If throttled is set, each connection pauses after every chunk until passChunk is called.
	throttled    atomic.Bool
	chunkPermits chan struct{}
	// maxReplyBytes limits how many bytes the member may send to the client on one connection. At the limit, the link
	// closes the connection.
	maxReplyBytes int64
}

func newLink(t *testing.T, fromURL, toURL string, maxReplyBytes int64) *link {
	t.Helper()
	listener, err := net.Listen("tcp", strings.TrimPrefix(fromURL, "http://"))
	require.NoError(t, err)
	t.Cleanup(func() { _ = listener.Close() })
	l := &link{chunkPermits: make(chan struct{}), maxReplyBytes: maxReplyBytes}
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
		_, _ = io.CopyN(from, to, l.maxReplyBytes)
	}()
	for {
		if _, err := io.CopyN(to, from, chunkBytes); err != nil {
			return
		}
		if l.throttled.Load() {
			select {
			case <-l.chunkPermits:
			case <-done:
				return
			}
		}
	}
}

// passChunk lets one chunk pass, and reports whether a connection was waiting to send it.
func (l *link) passChunk() bool {
	select {
	case l.chunkPermits <- struct{}{}:
		return true
	default:
		return false
	}
}
