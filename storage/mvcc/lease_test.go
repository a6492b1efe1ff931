package mvcc_test

import (
	"bytes"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/mvcc"
)

func TestKeysOfLeaseShareAllocations(t *testing.T) {
	const numKeys = 5000
	db, _ := openMem(t)
	s := openStore(t, db, mvcc.CoreGroup)
	var want [][]byte
	commit(t, s, func(e *mvcc.Effects, main int64) {
		e.LeaseGrant(7, 60)
		for i := range numKeys {
			key := fmt.Appendf(nil, "key-%04d", i)
			if i == numKeys/2 {
				key = append(key, bytes.Repeat([]byte("x"), 20<<10)...) // This key fits no block.
			}
			want = append(want, key)
			e.Put(int64(i), key, mvcc.Head{Create: main, Version: 1, Lease: 7}, 0, nil)
		}
	})

	var err error
	var keys [][]byte
	allocs := testing.AllocsPerRun(3, func() { keys, err = s.LeaseKeys(7) })
	require.NoError(t, err)
	require.Less(t, allocs, numKeys/10.0)
	for _, key := range keys {
		_ = append(key, 0) // This must not change the next key.
	}
	require.Equal(t, want, keys)
}
