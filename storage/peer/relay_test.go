package peer_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/peer"
)

// chain starts the members 1 to 4, of which only neighbors have a link. The last one gets the handler.
func chain(t *testing.T, last *handler) []*node {
	t.Helper()
	var nodes []*node
	for i, h := range []*handler{{}, {}, {}, last} {
		// With rare pulses, a busy machine does not look like a cut link.
		n := start(t, uint64(i+1), h, func(c *peer.Config) { c.PulseInterval = time.Second })
		if i > 0 {
			n.SetPeer(nodes[i-1].id, []string{nodes[i-1].url})
			nodes[i-1].SetPeer(n.id, []string{n.url})
		}
		nodes = append(nodes, n)
	}
	nodes[0].KeepPeer(4)
	nodes[0].await(t, "connected 4")
	return nodes
}

func TestDetour(t *testing.T) {
	const (
		echo   = 1
		refuse = 2
		hang   = 3
	)
	got := make(chan string, 10)
	var isRemoved atomic.Bool
	nodes := chain(t, &handler{
		raft:   func(from uint64, group uint16, b []byte) { got <- fmt.Sprintf("%s from %d in %d", b, from, group) },
		notice: func(from uint64, b []byte) { got <- fmt.Sprintf("%s from %d", b, from) },
		call: func(ctx context.Context, from uint64, method byte, b []byte) ([]byte, error) {
			switch method {
			case refuse:
				return nil, &peer.RemoteError{Code: 7}
			case hang:
				got <- "hangs"
				<-ctx.Done()
				got <- "canceled"
			}
			return fmt.Appendf(b, " from %d", from), nil
		},
		snapshot: func(_ context.Context, from uint64, header []byte, next func() ([]byte, error)) error {
			chunk, _ := next()
			got <- fmt.Sprintf("%s and %s from %d", header, chunk, from)
			_, err := next()
			got <- fmt.Sprint("complete: ", errors.Is(err, io.EOF))
			return ignoreEOF(err)
		},
		admit: func(from uint64) error {
			if from == 1 && isRemoved.Load() {
				return errors.New("removed")
			}
			return nil
		},
	})
	a := nodes[0]
	call := func(method byte) error {
		_, err := a.Call(t.Context(), 4, method, nil)
		return err
	}
	require.InDelta(t, 1, a.metricSum(t, "pebbledash_peer_detour"), 0)

	a.Send(4, 5, []byte("entry"), false)
	require.Equal(t, "entry from 1 in 5", receive(t, got))
	a.SendParts(4, 5, []byte("en"), []byte("try"))
	require.Equal(t, "entry from 1 in 5", receive(t, got))
	a.SendControl(4, 6, []byte("vote"), false)
	require.Equal(t, "vote from 1 in 6", receive(t, got))
	a.Notify(4, []byte("promise"))
	require.Equal(t, "promise from 1", receive(t, got))
	reply, err := a.Call(t.Context(), 4, echo, []byte("call"))
	require.NoError(t, err)
	require.Equal(t, "call from 1", string(reply))
	require.Equal(t, &peer.RemoteError{Code: 7}, call(refuse))

	for end, want := range map[error]string{io.EOF: "complete: true", io.ErrNoProgress: "complete: false"} {
		chunks := 0
		err := a.SendSnapshot(t.Context(), 4, []byte("header"), func() ([]byte, error) {
			if chunks++; chunks == 1 {
				return []byte("rows"), nil
			}
			require.Equal(t, "header and rows from 1", receive(t, got))
			return nil, end
		})
		require.Equal(t, ignoreEOF(end), err)
		require.Equal(t, want, receive(t, got))
	}

	isRemoved.Store(true)
	require.ErrorIs(t, call(hang), peer.ErrNotSent)
	isRemoved.Store(false)

	// A call that has arrived must never look as if it could be repeated.
	anyMethod := func(byte) bool { return true }
	for _, interrupt := range []func(){func() { a.Abandon(4, anyMethod) }, nodes[2].Close} {
		failed := make(chan error, 1)
		go func() { failed <- call(hang) }()
		require.Equal(t, "hangs", receive(t, got))
		require.True(t, a.HasPendingCall(4, anyMethod))
		require.False(t, a.HasPendingCall(2, anyMethod))
		interrupt()
		require.ErrorIs(t, receive(t, failed), peer.ErrUnknown)
		require.Equal(t, "canceled", receive(t, got))
	}
	nodes[1].await(t, "lost 3")
	require.ErrorIs(t, call(echo), peer.ErrNotSent)
}

// A member that knows no address of its only peer gets both connections by callbacks. Control messages overtake others.
func TestControlOvertakes(t *testing.T) {
	const (
		blocking = 1
		control  = 2
	)
	release := make(chan struct{})
	defer close(release)
	var arrived atomic.Bool
	a := start(t, 1, &handler{})
	b := start(t, 2, &handler{raft: func(_ uint64, group uint16, _ []byte) {
		if group == blocking {
			<-release
		}
		arrived.Store(true)
	}})
	a.KeepPeer(b.id)
	connect(t, b, a)
	a.expect(t, "connected 2")
	a.Send(b.id, blocking, nil, false)
	eventually(t, func() bool {
		a.SendControl(b.id, control, nil, false) // It waits like the others until the control connection is open.
		return arrived.Load()
	})

	// The control connection has a small queue of its own.
	for a.dropped() == 0 {
		a.SendControl(b.id, blocking, make([]byte, 16<<10), false)
	}
	require.Less(t, a.metricSum(t, "pebbledash_peer_queued_bytes"), float64(2<<20))
}
