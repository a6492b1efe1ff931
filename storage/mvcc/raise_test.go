package mvcc

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestRevisionAbove(t *testing.T) {
	now := time.Unix(1_800_000_000, 0)
	for floor, want := range map[int64]int64{
		1:                     180_000_000_000_000,
		179_999_999_999_999:   180_000_000_000_000,
		180_000_000_000_000:   1_180_000_000_000_000,
		1_000_000_000_000_000: 1_180_000_000_000_000,
		1_500_000_000_000_000: 2_180_000_000_000_000,
	} {
		require.Equal(t, want, RevisionAbove(floor, now), floor)
	}
	require.Greater(t, RevisionAbove(7, time.Unix(-1, 0)), int64(7))
}

// A store is restored from any of its earlier revisions, and makes 50,000 writes a second in between.
func TestRevisionAboveExceedsLostRevisions(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	for _, first := range []int64{FirstRevision, 10_000_000_000, 500_000_000_000_000, 3_000_000_000_000_000} {
		now := time.Unix(1_800_000_000, 0)
		copies := []int64{first}
		for revision := first; len(copies) < 100; {
			seconds := 1 + rng.Int64N(1_000_000)
			now = now.Add(time.Duration(seconds) * time.Second)
			copies = append(copies, revision+rng.Int64N(50_000*seconds))
			last := revision + 50_000*seconds
			revision = RevisionAbove(copies[rng.IntN(len(copies))], now)
			require.Greater(t, revision, last)
			require.Less(t, revision, int64(1)<<53)
		}
	}
}
