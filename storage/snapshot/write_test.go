package snapshot_test

import (
	"bytes"
	"fmt"
	"io"
	"runtime"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/invariants"
	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/snapshot"
)

func TestLargeValuesAreReadOnceAndNotCollected(t *testing.T) {
	const (
		numValues  = 40
		valueBytes = 1 << 20
	)
	s := newStores(t)
	for i := range int64(numValues) {
		s.apply(0, func(e *mvcc.Effects) {
			e.Revision(2 + i)
			e.Put(0, fmt.Append(nil, "a", i%4), head(2+i, 2+i%4, 1+i/4, 0), 0, bytes.Repeat([]byte{byte(i)}, valueBytes))
		})
	}
	require.NoError(t, s.db.Compact(t.Context(), []byte{0, 0}, []byte{0xff, 0}))
	view, err := s.view(1 + numValues)
	require.NoError(t, err)
	defer view.Close()

	missesBefore := s.db.Metrics().BlockCache.Misses
	w, err := snapshot.New(t.Context(), snapshot.Source{View: view})
	require.NoError(t, err)
	require.Less(t, s.db.Metrics().BlockCache.Misses-missesBefore, int64(numValues), "the plan needs no values")

	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	require.NoError(t, w.Write(t.Context(), io.Discard))
	runtime.ReadMemStats(&after)
	if engine.OutsideHeap && !invariants.Enabled { // Otherwise Pebble's blocks count too.
		require.Less(t, after.TotalAlloc-before.TotalAlloc, uint64(numValues*valueBytes/8))
	}
}

// A large value has its lease in a head row too, but that row may describe a later version.
func TestRevokedLeasesOfLargeValues(t *testing.T) {
	s := newStores(t)
	s.all[0].EnableHeadRows()
	value := make([]byte, 1000)
	for i, lease := range []int64{7, 8, 9} {
		rev := int64(2 + i)
		s.apply(0, func(e *mvcc.Effects) {
			e.Revision(rev)
			e.Put(0, []byte("a"), head(rev, 2, rev-1, lease), 0, value)
		})
	}
	for rev, lease := range map[int64]int64{3: 8, 4: 9} {
		_, f := s.write(rev)
		var got []int64
		require.NoError(t, f.Leases(t.Context(), func(l snapshot.Lease) error {
			got = append(got, l.ID)
			return nil
		}))
		require.Equal(t, []int64{lease}, got)
	}
}
