package leasing

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// TestRevocationsAreBounded: however many leases expire at once, they are revoked in bounded batches.
func TestRevocationsAreBounded(t *testing.T) {
	for keys, want := range map[int]int{0: maxExpiryBatchLeases, 1: maxExpiryBatchLeases, maxExpiryBatchKeys / 10: 10, maxExpiryBatchKeys: 1, maxExpiryBatchKeys - 1: 2} {
		next := int64(0)
		expired := func(n int) (ids []int64) {
			for range n {
				next++
				ids = append(ids, next)
			}
			return ids
		}
		ids := revocationBatch(expired, func(int64) int { return keys })
		require.Len(t, ids, want, "%d keys each", keys)
		require.EqualValues(t, want, next, "a lease was taken but not returned")
	}
	require.Empty(t, revocationBatch(func(int) []int64 { return nil }, func(int64) int { return 1 }))
}

func FuzzRenewals(f *testing.F) {
	f.Add(encodeVarints([]int64{1, -300}))
	f.Add(encodeVarints([]int64{1, 2, 3, 4}))
	f.Add([]byte{})
	f.Fuzz(func(t *testing.T, b []byte) {
		if want, err := decodeVarints(b, 3); err == nil {
			require.Contains(t, []int{1, 2, 3}, len(want))
			got, _ := decodeVarints(encodeVarints(want), 3)
			require.Equal(t, want, got)
		}
	})
}
