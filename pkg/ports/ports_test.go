package ports

import (
	"testing"

	"github.com/stretchr/testify/require"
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

// TestPortsAreOfOneProcess checks that a port given to one process is not given to another, even if
// nothing listens on it.
func TestPortsAreOfOneProcess(t *testing.T) {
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
