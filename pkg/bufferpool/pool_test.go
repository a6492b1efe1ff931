package bufferpool

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestCapacities(t *testing.T) {
	var p Pool
	for length, capacity := range map[int]int{0: 0, 1: 1, 1024: 1024, 1025: 2048, 2048: 2048, 2049: 4096, 1 << 20: 1 << 20, 1<<20 + 1: 1<<20 + 1} {
		b := p.Get(length)
		require.Len(t, *b, length)
		require.Equal(t, capacity, cap(*b))
		p.Put(b)
	}
	large := Pool{MaxBytes: 2 << 20}
	require.Equal(t, 2<<20, cap(*large.Get(1<<20 + 1)))
}

func TestForeignBuffersAreIgnored(t *testing.T) {
	var p Pool
	for _, b := range [][]byte{nil, make([]byte, 16), make([]byte, 3000), make([]byte, 3<<12), make([]byte, 1<<21)} {
		p.Put(&b)
		require.Equal(t, 4096, cap(*p.Get(2500)))
	}
}
