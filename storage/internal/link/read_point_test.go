package link

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/revline"
)

func TestDecodePoint(t *testing.T) {
	want := revline.Point{Revision: 9, Compacted: 2, Indexes: []uint64{7, 8}, MinCoreIndex: 3}
	got, err := decodePoint([]byte{9, 2, 7, 8, 3}, 2)
	require.NoError(t, err)
	require.Equal(t, want, got)

	for _, bad := range [][]byte{nil, {9, 2, 7}, {9, 2, 7, 8}, {0, 2, 7, 8, 3}, {9, 2, 7, 8, 0x80}, {9, 2, 7, 8, 3, 3}} {
		_, err := decodePoint(bad, 2)
		require.ErrorIs(t, err, errBadPoint, bad)
	}
}

func FuzzDecodePoint(f *testing.F) {
	f.Add([]byte{9, 2, 7, 8, 3})
	f.Fuzz(func(t *testing.T, data []byte) {
		if p, err := decodePoint(data, 2); err == nil {
			require.NotZero(t, p.Revision)
		}
	})
}
