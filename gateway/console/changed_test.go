package console

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/gateway/historypb"
)

// TestNextPageOfChanges ends a page in the middle of a revision. Normally the next page starts again at that revision.
// But if the revision fills the whole page, the next page must skip it, or paging would never advance.
func TestNextPageOfChanges(t *testing.T) {
	for _, tc := range []struct {
		newest, older int64
		partly        bool
	}{{newest: 9, older: 8}, {newest: 8, older: 7, partly: true}} {
		var all pairs
		for range maxPairs {
			all.add(pair{after: &historypb.Version{Revision: 8}})
		}
		all.add(pair{after: &historypb.Version{Revision: tc.newest}})
		all.sortAndTrim()
		var p changesPage
		p.continueAt(all.newestDroppedRev, all.all[0].after.Revision)
		require.Equal(t, tc.older, p.NextPageRevision)
		require.Equal(t, tc.partly, p.Incomplete)
	}
}
