package mvcc_test

import (
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

const twinKeys = 400

// twins are two followers that receive the same entries and snapshots. Only the first uses gaps.
type twins struct {
	t         *testing.T
	rng       *rand.Rand
	leader    gapStore
	followers [2]gapStore
	log       [][]byte
	live      [twinKeys]mvcc.Head
	// scans holds the open scans, whose views grow old.
	scans [][2]*mvcc.Scanner
	// rows and views count the work of each follower's scans and lookups.
	rows, views [2]int
}

// write gives the leader an entry with puts, deletions or a compaction.
func (tw *twins) write() {
	main := tw.leader.Revision() + 1
	e := mvcc.NewEffects(nil)
	e.Revision(main)
	from := tw.rng.Int64N(twinKeys)
	to := min(from+1+tw.rng.Int64N(200), twinKeys)
	switch n := tw.rng.IntN(20); {
	case n == 0:
		e.Compact(main)
	case n < 10:
		tw.delete(e, from, to, n < 4)
	case n < 12:
		tw.put(e, main, from, to)
	case n < 14:
		// Only a key with many rows makes a lookup note a gap.
		tw.put(e, main, 0, 1)
	default:
		tw.put(e, main, from, from+1)
	}
	tw.log = append(tw.log, e.Bytes())
	b := tw.leader.NewBatch()
	require.NoError(tw.t, b.Add(uint64(len(tw.log)), 1, e.Bytes()))
	_, err := b.Commit()
	require.NoError(tw.t, err)
}

func (tw *twins) put(e *mvcc.Effects, main, from, to int64) {
	for i := from; i < to; i++ {
		h := &tw.live[i]
		if h.Version++; h.Version == 1 {
			h.Create = main
		}
		e.Put(i, numberedKey(i), *h, 0, make([]byte, tw.rng.IntN(8)/7*engine.MinBlobValueBytes))
	}
}

func (tw *twins) delete(e *mvcc.Effects, from, to int64, isBulk bool) {
	d := mvcc.BulkDelete{First: numberedKey(from), Last: numberedKey(to - 1)}
	for i := from; i < to; i++ {
		if tw.live[i].Version == 0 {
			continue
		}
		tw.live[i] = mvcc.Head{}
		d.Keys++
		d.KeyBytes += int64(len(numberedKey(i)))
		if !isBulk {
			e.Delete(i, numberedKey(i), 0)
		}
	}
	if isBulk && d.Keys > 0 {
		e.Bulk(&d)
	}
}

// applyNext applies the next entry, or drops its batch. It reads while a long entry is partly written.
func (tw *twins) applyNext(isDropped bool) {
	index := tw.followers[0].Applied().Index + 1
	var batches [2]*mvcc.Batch
	for i, s := range tw.followers {
		batches[i] = s.NewBatch()
		require.NoError(tw.t, batches[i].Add(index, 1, tw.log[index-1]))
	}
	tw.read()
	for _, b := range batches {
		if isDropped {
			b.Drop()
			continue
		}
		_, err := b.Commit()
		require.NoError(tw.t, err)
	}
}

// catchUp brings the followers to the leader's state, with entries or with a snapshot.
func (tw *twins) catchUp() {
	if tw.rng.IntN(30) > 0 {
		for tw.followers[0].Applied().Index < uint64(len(tw.log)) {
			tw.applyNext(tw.rng.IntN(10) == 0)
		}
		return
	}
	rows := chunks(tw.t, tw.leader.Store, 1<<20)
	for _, s := range tw.followers {
		ingest(tw.t, s.db, s.fs, s.Store, mvcc.CoreGroup, 1<<20, rows)
	}
	tw.followers[1].DisableGaps()
}

// tidy does some of a store's background work.
func (tw *twins) tidy(stores ...gapStore) {
	n := tw.rng.IntN(30)
	for _, s := range stores {
		switch {
		case n == 0:
			require.NoError(tw.t, s.db.Flush())
		case n < 5:
			require.NoError(tw.t, s.Scrub(1000, func() bool { return true }))
		case n < 20:
			_, err := s.WriteTombstones(tw.t.Context(), 10*n)
			require.NoError(tw.t, err)
		}
	}
}

// read looks up some keys, opens a scan, and finishes some of the open scans.
func (tw *twins) read() {
	rev := max(tw.followers[0].Revision()-tw.rng.Int64N(3)*tw.rng.Int64N(5), tw.followers[0].Compacted(), mvcc.FirstRevision)
	if tw.rng.IntN(3) == 0 {
		rev = mvcc.Latest
	}
	for i := range int64(10) {
		tw.lookUp(numberedKey(min(i, 1)*tw.rng.Int64N(twinKeys)), rev)
	}
	from := tw.rng.Int64N(2) * tw.rng.Int64N(twinKeys)
	span := mvcc.Span{Key: numberedKey(from)}
	if tw.rng.IntN(2) == 0 {
		span.End = numberedKey(from + 1 + tw.rng.Int64N(twinKeys))
	}
	tw.scans = append(tw.scans, [2]*mvcc.Scanner{tw.followers[0].open(span, rev), tw.followers[1].open(span, rev)})
	for len(tw.scans) > 0 && tw.rng.IntN(3) > 0 {
		tw.finishScan(tw.rng.IntN(len(tw.scans)))
	}
}

func (tw *twins) lookUp(key []byte, rev int64) {
	var found [2]string
	for i, s := range tw.followers {
		s.SetBeforeViewHook(func() { tw.views[i]++ })
		h, exists, err := s.HeadAt(key, rev)
		require.NoError(tw.t, err)
		kv, err := s.Get(key, rev)
		require.NoError(tw.t, err)
		s.SetBeforeViewHook(nil)
		found[i] = fmt.Sprint(h, exists, kv.GetModRevision())
	}
	require.Equal(tw.t, found[1], found[0], "key %s at revision %d", key, rev)
}

func (tw *twins) finishScan(n int) {
	var keys [2][]string
	for i, sc := range tw.scans[n] {
		var rows int
		keys[i], rows = tw.followers[i].drain(sc)
		tw.rows[i] += rows
	}
	require.Equal(tw.t, keys[1], keys[0])
	tw.scans = append(tw.scans[:n], tw.scans[n+1:]...)
}

// Gaps must change no answer, however the versions reach the store.
func TestReadsWithAndWithoutGaps(t *testing.T) {
	for seed := range uint64(4) {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			tw := &twins{t: t, rng: rand.New(rand.NewPCG(seed, 0)), leader: newGapStore(t), followers: [2]gapStore{newGapStore(t), newGapStore(t)}}
			tw.followers[1].DisableGaps()
			for _, s := range tw.followers {
				s.SetLongBytes(1000)
			}
			for range 300 {
				for range 1 + tw.rng.IntN(3) {
					tw.write()
				}
				tw.tidy(tw.leader)
				tw.catchUp()
				tw.tidy(tw.followers[:]...)
				tw.read()
			}
			for len(tw.scans) > 0 {
				tw.finishScan(0)
			}
			require.Zero(t, tw.followers[1].NumGaps())
			require.Less(t, tw.rows[0], tw.rows[1]*3/4, "scans must have jumped over gaps")
			require.Less(t, tw.views[0], tw.views[1]*3/4, "lookups must have used gaps")
			for _, s := range tw.followers {
				require.NoError(t, s.FinishDeletes(t.Context(), s.Revision()))
				mustVerify(t, s.Store)
			}
		})
	}
}
