package mvcc_test

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// storedChange is a change of a changeLog.
type storedChange struct {
	revision int64
	key      string
}

// changeLog is a store, and the list of its changes.
type changeLog struct {
	*watchedStore
	all []storedChange
}

func (l *changeLog) put(t *testing.T, keys ...string) {
	t.Helper()
	commit(t, l.Store, func(e *mvcc.Effects, main int64) {
		for sub, key := range keys {
			e.Put(int64(sub), []byte(key), mvcc.Head{Create: main, Version: 1}, 0, nil)
			l.all = append(l.all, storedChange{main, key})
		}
	})
}

// check compares the changes of a span with the list. Any goroutine may call it.
func (l *changeLog) check(t *testing.T, key, end string, from, to int64) {
	t.Helper()
	span := mvcc.SpanOf([]byte(key), []byte(end))
	var got, want []storedChange
	for _, c := range l.all {
		if from <= c.revision && c.revision <= to && span.Contains([]byte(c.key)) {
			want = append(want, c)
		}
	}
	assert.NoError(t, l.Changes(t.Context(), span, from, to, func(ev *mvccpb.Event) error { //nolint:testifylint // Other goroutines call it too.
		got = append(got, storedChange{ev.Kv.ModRevision, string(ev.Kv.Key)})
		return nil
	}))
	assert.Equal(t, want, got, "[%s, %s) in the revisions [%d, %d]", key, end, from, to)
}

// Readers of quiet directories share one walk, in whatever order they come and wherever they begin.
func TestQuietDirectoriesShareOneWalk(t *testing.T) {
	const (
		quiet   = 200
		busyPer = 200
		rows    = quiet * (busyPer + 1)
	)
	for name, startOf := range map[string]func(i int64) int64{
		"together": func(int64) int64 { return 2 }, "later and later": func(i int64) int64 { return 2 + i },
		"earlier and earlier": func(i int64) int64 { return quiet + 1 - i },
	} {
		t.Run(name, func(t *testing.T) {
			l := changeLog{watchedStore: newWatchedStore(t)}
			for i := range quiet {
				keys := []string{fmt.Sprintf("/r/quiet%d/ns/o", i)}
				for k := range busyPer {
					keys = append(keys, fmt.Sprintf("/r/busy/ns/o%d-%d", i, k))
				}
				l.put(t, keys...)
			}
			for i := range int64(quiet) {
				l.check(t, fmt.Sprintf("/r/quiet%d/", i), fmt.Sprintf("/r/quiet%d0", i), startOf(i), l.Revision())
			}
			require.Less(t, l.IndexRowsRead(), int64(rows+quiet*300))
			require.NotZero(t, l.NumSummaries())
			l.Compact(l.Revision() + 1)
			require.Zero(t, l.NumSummaries())
		})
	}
}

func TestSummariesHideNoChange(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	long := "/" + strings.Repeat("d/", 300)
	dirs := []string{"", "/", "/a/", "/a//", "/a/b/", "/a/b0", "/a0/", "/b/c/d/", "b/", long, long + "e/"}
	l := changeLog{watchedStore: newWatchedStore(t)}
	for round := range 10 {
		for range 30 {
			var keys []string
			for k := range 1 + rng.IntN(2)*rng.IntN(300) {
				dir := "/busy/"
				if rng.IntN(20) == 0 {
					dir = dirs[rng.IntN(len(dirs))]
				}
				keys = append(keys, fmt.Sprint(dir, rng.IntN(3), "-", len(l.all)+k))
			}
			l.put(t, keys...)
		}
		if round%4 == 3 {
			l.Compact(l.Revision() / 3)
			require.NoError(t, l.Scrub(1000, func() bool { return true }))
		}
		var readers sync.WaitGroup
		for range 40 {
			dir := dirs[1+rng.IntN(len(dirs)-1)]
			bounds := []string{dir, dir + "1", dir + "2", dir[:len(dir)-1] + "0", dirs[1+rng.IntN(len(dirs)-1)], "\xff"}
			rng.Shuffle(len(bounds), func(i, j int) { bounds[i], bounds[j] = bounds[j], bounds[i] })
			slices.Sort(bounds[:2])
			from := l.Compacted() + rng.Int64N(l.Revision()-l.Compacted())
			to := from + rng.Int64N(l.Revision()) // Revisions that do not exist yet must not be remembered as empty.
			readers.Go(func() { l.check(t, bounds[0], bounds[1], from, to) })
		}
		readers.Wait()
		require.NotZero(t, l.NumSummaries())
	}
}

// A bulk delete gets its rows later, so a summary from before that would hide them.
func TestNoSummaryOfPendingBulkDelete(t *testing.T) {
	l := changeLog{watchedStore: newWatchedStore(t)}
	l.put(t, "/gone/a", "/gone/b")
	for i := range 1000 {
		if i == 500 {
			commit(t, l.Store, func(e *mvcc.Effects, main int64) {
				e.Bulk(&mvcc.BulkDelete{Keys: 2, KeyBytes: 14, First: []byte("/gone/a"), Last: []byte("/gone/b")})
				l.all = append(l.all, storedChange{main, "/gone/a"}, storedChange{main, "/gone/b"})
			})
		}
		l.put(t, fmt.Sprint("/busy/", i))
	}
	l.check(t, "/gone/", "/gone0", 2, l.Revision())
	require.NoError(t, l.FinishDeletes(t.Context(), l.Revision()))
	l.check(t, "/gone/", "/gone0", 2, l.Revision())
	require.NotZero(t, l.NumSummaries())
}
