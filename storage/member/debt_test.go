package member

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/group"
)

func FuzzDebt(f *testing.F) {
	f.Add(encodeDebt(group.Debt{Bytes: 1, MaxBytes: 300, IsWriting: true, Lag: time.Second}))
	f.Fuzz(func(t *testing.T, b []byte) {
		d, ok := decodeDebt(b)
		if !ok {
			return
		}
		again, ok := decodeDebt(append(encodeDebt(d), "later fields"...))
		require.True(t, ok)
		require.Equal(t, d, again)
	})
}
