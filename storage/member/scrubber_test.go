package member_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/evaluate"
)

// TestScrubAfterRestore checks that if a received snapshot brings back compacted versions, the member deletes
// them again. It tests both the background scrub and the scrub that CompactWait waits for.
func TestScrubAfterRestore(t *testing.T) {
	m := start(t, engine.NewMem(), nil)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	for i, again := range []func(rev int64){
		func(rev int64) { require.NoError(t, m.CompactWait(ctx, rev)) },
		func(rev int64) {
			m.Restored()
			require.Eventually(t, func() bool { return m.Scrubbed() == rev }, time.Minute, time.Millisecond)
		},
	} {
		for range 3 {
			do(t, m, &evaluate.Put{Key: []byte("k"), Value: []byte{byte(i)}})
		}
		rev := m.Revision()
		m.CompactUnnoticed(rev)
		require.Less(t, m.Scrubbed(), rev)
		again(rev)
		require.Equal(t, rev, m.Scrubbed())
	}
	require.NoError(t, m.Close())
}
