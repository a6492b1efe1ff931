package mvcc_test

import (
	"bytes"
	"cmp"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/cockroachdb/datadriven"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// keeper is an mvcc.Keeper that stores versions as text, by revision. A version is pending until EndRound is called.
type keeper struct {
	t       *testing.T
	kept    map[mvcc.Revision]string
	pending map[mvcc.Revision]string
	from    int64
	to      int64

	maxBytes int64 // byte limit for one round (keeper.BeginRound to keeper.EndRound)
	bytes    int64 // bytes received in this round
	versions int   // versions received in this round
	retries  int   // rounds that were retried

	rng *rand.Rand
	// batchEnd is the last revision of the current batch.
	batchEnd int64
	// lastKey and lastRev identify the last version received in the current batch.
	lastKey []byte
	lastRev mvcc.Revision
}

func newKeeper(t *testing.T) *keeper {
	t.Helper()
	return &keeper{t: t, kept: map[mvcc.Revision]string{}, pending: map[mvcc.Revision]string{}, maxBytes: 1 << 30, rng: rand.New(rand.NewPCG(1, 2))}
}

func (k *keeper) BeginRound(from, to int64) {
	require.LessOrEqual(k.t, from, k.to, "the round skips revisions")
	require.Less(k.t, from, to)
	if len(k.pending) > 0 {
		k.retries++
		clear(k.pending)
	}
	k.from = from
	k.batchEnd = 0
	k.bytes = 0
	k.versions = 0
}

func (k *keeper) MaxRoundBytes() int64 { return k.maxBytes }

func (k *keeper) BatchEnd(rev int64) int64 {
	require.Greater(k.t, rev, k.batchEnd)
	k.batchEnd = rev + int64(k.rng.IntN(40))
	k.lastKey = nil
	return k.batchEnd
}

func (k *keeper) Wants(key []byte, by int64) bool {
	require.Greater(k.t, by, k.from)
	require.LessOrEqual(k.t, by, k.batchEnd+1)
	return !strings.HasPrefix(string(key), "unwanted")
}

func (k *keeper) Part(i int) func([]byte, mvcc.Revision, []byte) {
	require.Zero(k.t, i, "the batch is too large for this keeper")
	return k.keep
}

func (k *keeper) keep(key []byte, rev mvcc.Revision, record []byte) {
	v, err := mvcc.DecodeVersion(rev, key, record)
	require.NoError(k.t, err)
	k.versions++
	k.bytes += int64(len(key) + len(record))
	// Up to four versions are exempt from the byte limit, because Scrub's smallest unit of work can contain that many.
	require.True(k.t, k.bytes <= k.maxBytes || k.versions <= 4, "%d bytes in %d versions", k.bytes, k.versions)
	k.pending[rev] = fmt.Sprintf("%s deleted=%t v%d %s", v.Key, v.Tombstone, v.Head.Version, v.Value)
	if k.lastKey != nil {
		order := cmp.Or(bytes.Compare(k.lastKey, key), rev.Compare(k.lastRev))
		require.Negative(k.t, order, "%s %v is out of order after %s %v", key, rev, k.lastKey, k.lastRev)
	}
	k.lastKey = bytes.Clone(key)
	k.lastRev = rev
}

func (k *keeper) EndRound(to int64) {
	for rev, text := range k.pending {
		require.LessOrEqual(k.t, rev.Main, to)
		if before, ok := k.kept[rev]; ok {
			require.Equal(k.t, before, text)
		}
		k.kept[rev] = text
	}
	clear(k.pending)
	k.to = max(k.to, to)
}

// TestKeeper runs random changes, compactions and crashes. Scrub must pass exactly the versions that it deletes to the
// store's [mvcc.Keeper].
func TestKeeper(t *testing.T) {
	seeds := uint64(60)
	if testing.Short() {
		seeds = 6
	}
	again := 0
	defer func() { require.Positive(t, again, "no round was too large") }()
	for seed := range seeds {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			rng := rand.New(rand.NewPCG(seed, 1))
			s := newScript(t)
			k := newKeeper(t)
			if seed%2 == 0 {
				k.maxBytes = 1 << rng.IntN(9)
				defer func() { again += k.retries }()
			}
			s.store.SetKeeper(k)
			all := map[mvcc.Revision]string{}
			version := map[string]int64{}
			rev := int64(1)
			for range 200 {
				switch rng.IntN(12) {
				case 0:
					if at := 1 + rng.Int64N(rev); at > s.store.DecidedCompaction() {
						s.apply([]string{fmt.Sprintf("compact %d", at)})
					}
				case 1:
					s.run(t, &datadriven.TestData{Cmd: "crash"})
					s.store.SetKeeper(k)
				case 2:
					require.NoError(t, s.db.Flush())
				case 3, 4:
					steps := rng.IntN(5)
					require.NoError(t, s.store.Scrub(1+rng.IntN(30), func() bool { steps--; return steps > 0 }))
				default:
					rev++
					var parts []string
					for sub, i := range rng.Perm(9)[:1+rng.IntN(4)] {
						key := fmt.Sprintf("k%d", i)
						if i == 0 {
							key = "unwanted"
						}
						at := mvcc.Revision{Main: rev, Sub: int64(sub)}
						if version[key] > 0 && rng.IntN(3) == 0 {
							version[key] = 0
							parts = append(parts, "del "+key)
							all[at] = key + " deleted=true v0 "
							continue
						}
						version[key]++
						value := fmt.Sprint(rng.Uint32())
						parts = append(parts, "put "+key+" "+value)
						all[at] = fmt.Sprintf("%s deleted=false v%d %s", key, version[key], value)
					}
					require.NotContains(t, s.apply([]string{strings.Join(parts, ";")}), "error")
				}
				s.checkLayout(t)
			}
			require.NoError(t, s.store.Scrub(1000, func() bool { return true }))
			for _, v := range s.versions(t) {
				delete(all, mvcc.Revision{Main: v.main, Sub: v.sub})
			}
			for rev, text := range all {
				if strings.HasPrefix(text, "unwanted") {
					delete(all, rev)
				}
			}
			require.Equal(t, all, k.kept)
		})
	}
}

// TestIngestDuringScrubWithKeeper ingests a snapshot in the middle of a scrub. Scrub plans its deletions ahead, and
// must discard the plan for the old rows.
func TestIngestDuringScrubWithKeeper(t *testing.T) {
	s := newScript(t)
	other := newScript(t)
	for _, s := range []*script{s, other} {
		for i := range 40 {
			s.apply([]string{fmt.Sprintf("put k %d", i)})
		}
		s.apply([]string{"compact 30"})
	}
	other.apply([]string{"put k last"})
	require.NoError(t, other.store.Scrub(1000, func() bool { return true }))
	k := newKeeper(t)
	s.store.SetKeeper(k)
	replaced := false
	require.NoError(t, s.store.Scrub(3, func() bool {
		if !replaced {
			replaced = true
			require.Greater(t, k.to, s.store.Scrubbed())
			export, err := other.store.Export(1 << 10)
			require.NoError(t, err)
			in, err := mvcc.NewIngest(s.db, s.fs, "in", mvcc.CoreGroup)
			require.NoError(t, err)
			for {
				chunk, err := export.Next()
				if err != nil {
					break
				}
				require.NoError(t, in.Add(chunk))
			}
			require.NoError(t, export.Close())
			require.NoError(t, in.Commit(t.Context(), s.store))
			in.Drop()
		}
		return true
	}))
	require.EqualValues(t, 30, s.store.Scrubbed())
	require.Equal(t, other.store.Bytes(), s.store.Bytes())
	_, err := s.store.Verify(t.Context(), func([]byte) bool { return true }, func(damage string) { t.Error(damage) })
	require.NoError(t, err)
}
