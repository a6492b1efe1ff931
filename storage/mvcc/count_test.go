package mvcc_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/mvcc"
)

func TestCountsSkipLongKeys(t *testing.T) {
	var counts mvcc.Counts
	for length, want := range map[int]bool{1 << 10: true, 1 << 20: false} {
		span := mvcc.Span{Key: []byte{0}, End: make([]byte, length)}
		counts.Put(span, 2, 7)
		_, ok := counts.Get(span, 2)
		require.Equal(t, want, ok)
	}
}
