package inspect

import (
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// TestVersionWindow adds versions to a versionWindow in random order. The window must stay within its size limit by
// keeping only the oldest versions.
func TestVersionWindow(t *testing.T) {
	const (
		versions = 50
		limit    = 40
		longest  = 10
	)
	for seed := range uint64(100) {
		rnd := rand.New(rand.NewPCG(seed, 0))
		w := versionWindow{after: mvcc.Revision{Main: 3}, limit: limit}
		for _, i := range append(rnd.Perm(versions), rnd.Perm(versions)...) {
			require.NoError(t, w.add(&mvcc.Version{Rev: mvcc.Revision{Main: int64(i)}, Value: make([]byte, i*7%longest)}))
			require.LessOrEqual(t, w.size, limit, "seed %d", seed)
		}
		require.True(t, w.isCut, "seed %d", seed)
		require.NotEmpty(t, w.sorted(), "seed %d", seed)
		for i, v := range w.sorted() {
			require.EqualValues(t, 4+i, v.Rev.Main, "seed %d", seed)
		}
	}
}
