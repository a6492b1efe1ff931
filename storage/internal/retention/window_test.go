package retention

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/history"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// TestVersionsPaging checks the paging of History.Versions. A window collects one page. The input is out of order and
// has duplicates, but the pages must be sorted and free of duplicates.
func TestVersionsPaging(t *testing.T) {
	windows := 0
	for seed := range uint64(300) {
		rng := rand.New(rand.NewPCG(seed, 1))
		var all []mvcc.Version
		for rev := range int64(rng.IntN(200)) {
			all = append(all, mvcc.Version{
				Key: fmt.Appendf(nil, "k%d", rng.IntN(12)), Rev: mvcc.Revision{Main: rev + 2, Sub: int64(rng.IntN(2))},
				Value: make([]byte, rng.IntN(50)), Tombstone: rng.IntN(5) == 0,
			})
		}
		slices.SortFunc(all, func(a, b mvcc.Version) int { return versionPosition{a.Key, a.Rev}.compare(b.Key, b.Rev) })
		runs := make([][]mvcc.Version, 1+rng.IntN(5))
		for _, v := range all {
			i := rng.IntN(len(runs))
			runs[i] = append(runs[i], v)
			if rng.IntN(3) == 0 && i+1 < len(runs) {
				runs[i+1] = append(runs[i+1], v)
			}
		}
		for _, r := range runs { // The newest version of a key comes first.
			slices.SortFunc(r, func(a, b mvcc.Version) int {
				if c := slices.Compare(a.Key, b.Key); c != 0 {
					return c
				}
				return b.Rev.Compare(a.Rev)
			})
		}
		wanted := VersionsHead{From: int64(rng.IntN(200))}
		wanted.To = wanted.From + int64(rng.IntN(200))
		var want, got []string
		for i, v := range all {
			old := v.Rev.Main <= wanted.From
			replaced := i+1 < len(all) && string(all[i+1].Key) == string(v.Key) && all[i+1].Rev.Main <= wanted.From
			if v.Rev.Main <= wanted.To && (!old || !replaced) {
				want = append(want, fmt.Sprint(string(v.Key), v.Rev))
			}
		}
		w := window{head: wanted, limit: 200 + rng.IntN(5000), lo: versionPosition{key: []byte("k")}}
		for more := true; more; more = w.next() {
			windows++
			for _, r := range runs {
				for i := range r {
					if err := w.add(&r[i]); errors.Is(err, history.ErrNextSlot) {
						break
					}
				}
			}
			w.shrink()
			require.LessOrEqual(t, w.bytes, w.limit+300)
			for _, v := range w.versions {
				got = append(got, fmt.Sprint(string(v.Key), v.Rev))
			}
		}
		require.Equal(t, want, got, "seed %d", seed)
	}
	require.Greater(t, windows, 900, "too few cases needed several windows")
}

// TestChangedKeysPaging lists, page by page, the keys that changed between two revisions. An unchanged key must never
// be listed, wherever the page breaks fall.
func TestChangedKeysPaging(t *testing.T) {
	cut := 0
	for seed := range uint64(500) {
		rng := rand.New(rand.NewPCG(seed, 2))
		var all []mvcc.Version
		for rev := range int64(rng.IntN(100)) {
			all = append(all, mvcc.Version{Key: fmt.Appendf(nil, "k%d", rng.IntN(20)), Rev: mvcc.Revision{Main: rev + 2}, Value: make([]byte, rng.IntN(50)), Tombstone: rng.IntN(5) == 0})
		}
		slices.SortFunc(all, func(a, b mvcc.Version) int { return versionPosition{a.Key, b.Rev}.compare(b.Key, a.Rev) })
		wanted := VersionsHead{From: int64(rng.IntN(100))}
		wanted.To = wanted.From + int64(rng.IntN(100))
		scrubbed := int64(rng.IntN(100))
		var state, inHistory []mvcc.Version
		want := map[string]bool{}
		newer := int64(0)
		changed := false
		for i, v := range all { // The newest version of a key comes first.
			if i == 0 || string(all[i-1].Key) != string(v.Key) {
				newer = 0
				changed = false
			}
			isThere := newer > scrubbed || (newer == 0 && (!v.Tombstone || v.Rev.Main > scrubbed))
			if isThere {
				state = append(state, v)
			}
			if !isThere || rng.IntN(3) == 0 {
				inHistory = append(inHistory, v)
			}
			name := fmt.Sprint(string(v.Key), v.Rev)
			switch {
			case v.Rev.Main > wanted.To:
			case v.Rev.Main > wanted.From:
				want[name] = true
				changed = true
			case changed:
				want[name] = !v.Tombstone
				changed = false
			}
			newer = v.Rev.Main
		}
		maps.DeleteFunc(want, func(_ string, shown bool) bool { return !shown })
		got := map[string]bool{}
		w := window{head: wanted, changedOnly: true, limit: 200 + rng.IntN(3000), lo: versionPosition{key: []byte("k")}}
		for more := true; more; more = w.next() {
			for i := range state {
				ok, err := w.wants(state[i].Key, state[i].Rev)
				if ok && err == nil {
					err = w.add(&state[i])
				}
				if err != nil {
					break
				}
			}
			for i := range inHistory {
				if w.add(&inHistory[i]) != nil {
					break
				}
			}
			w.shrink()
			for i, v := range w.versions {
				if w.shows(i) {
					got[fmt.Sprint(string(v.Key), v.Rev)] = true
				}
				if i == len(w.versions)-1 && w.hasHi && v.Rev.Main <= wanted.From && w.shows(i) {
					cut++
				}
			}
		}
		require.Equal(t, want, got, "seed %d", seed)
	}
	require.Positive(t, cut, "no window ended between a version and the one that replaced it")
}

// The pages of a key with many versions copy each version a few times, and not once for each page.
func TestWindowCopiesLittleOfManyVersions(t *testing.T) {
	const numVersions = 1000
	key := []byte("k")
	w := window{head: VersionsHead{To: 100 * numVersions}, limit: 5000, lo: versionPosition{key: key}}
	numCopied := 0
	numShown := int64(0)
	for more := true; more; more = w.next() {
		for i := int64(numVersions); i > 0; i-- {
			v := mvcc.Version{Key: key, Rev: mvcc.Revision{Main: 7 * i}, Value: make([]byte, 1000)}
			ok, err := w.wants(v.Key, v.Rev)
			require.NoError(t, err)
			if ok {
				numCopied++
				require.NoError(t, w.add(&v))
			}
		}
		w.shrink()
		for i := range w.versions {
			numShown++
			require.Equal(t, 7*numShown, w.versions[i].Rev.Main)
		}
	}
	require.EqualValues(t, numVersions, numShown)
	require.Less(t, numCopied, 4*numVersions)
}
