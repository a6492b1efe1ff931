package ports

import (
	"net"
	"os/exec"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"
)

func TestFree(t *testing.T) {
	addrs, err := Free(20)
	require.NoError(t, err)
	seen := map[string]bool{}
	for _, a := range addrs {
		require.False(t, seen[a])
		seen[a] = true
	}
}

// TestPortsAreExclusiveToProcess checks that a port given to one process is not given to another, even if
// nothing listens on it.
func TestPortsAreExclusiveToProcess(t *testing.T) {
	var one, other allocator
	t.Cleanup(func() {
		for _, l := range append(one.blocks, other.blocks...) {
			require.NoError(t, l.Close())
		}
	})
	seen := map[string]*allocator{}
	for range 5 * blockSize {
		for _, who := range []*allocator{&one, &other} {
			l, err := who.listen()
			require.NoError(t, err)
			require.NoError(t, l.Close())
			at := l.Addr().String()
			require.Nil(t, seen[at], "%s was handed out twice", at)
			seen[at] = who
		}
	}
}

// TestFreeWhileForking listens on free ports while other goroutines start processes. A child holds copies of its
// parent's sockets until it executes its program, so it must not be forked while a port is being probed.
func TestFreeWhileForking(t *testing.T) {
	var started atomic.Int64
	var children errgroup.Group
	for range 4 {
		children.Go(func() error {
			for started.Add(1) <= 200 {
				if err := exec.CommandContext(t.Context(), "true").Run(); err != nil {
					return err
				}
			}
			return nil
		})
	}
	for i := 0; i < 20*blockSize && started.Load() <= 200; i++ {
		addrs, err := Free(1)
		require.NoError(t, err)
		l, err := net.Listen("tcp", addrs[0])
		require.NoError(t, err)
		require.NoError(t, l.Close())
	}
	require.NoError(t, children.Wait())
}

func TestBusyPortIsSkipped(t *testing.T) {
	var a allocator
	_, err := a.free()
	require.NoError(t, err)
	defer a.blocks[0].Close()
	busy, err := net.Listen("tcp", address(a.next))
	require.NoError(t, err)
	defer busy.Close()
	addr, err := a.free()
	require.NoError(t, err)
	require.NotEqual(t, busy.Addr().String(), addr)
}
