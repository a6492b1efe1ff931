package probes

import (
	"sync/atomic"
	"testing"

	"github.com/pebbledash/pebbledash/pkg/testing/tcpproxy"
)

// chunkBytes is how many bytes a throttled link forwards for each call of link.passChunk.
const chunkBytes = tcpproxy.MaxPieceBytes

// link is a proxy in front of a member. It lets a test control how far the member lags, on a machine of any speed.
type link struct {
	// If throttled is set, each connection pauses after every chunk until passChunk is called.
	throttled    atomic.Bool
	chunkPermits chan struct{}
}

// newLink starts a link. It closes a connection when the member has sent more than maxReplyBytes on it.
func newLink(t *testing.T, fromURL, toURL string, maxReplyBytes int64) *link {
	t.Helper()
	l := &link{chunkPermits: make(chan struct{})}
	tcpproxy.New(t, tcpproxy.Config{ListenURL: fromURL, Target: toURL, OnPiece: func(p tcpproxy.Piece) bool {
		if p.IsReply {
			return p.TotalBytes <= maxReplyBytes
		}
		if endsChunk := p.TotalBytes%chunkBytes < p.Bytes; endsChunk && l.throttled.Load() {
			select {
			case <-l.chunkPermits:
			case <-t.Context().Done():
				return false
			}
		}
		return true
	}})
	return l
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
