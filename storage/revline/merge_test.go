package revline

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// mergeFixture feeds random changes to a [Line]. Some revisions span several groups.
type mergeFixture struct {
	t    *testing.T
	rng  *rand.Rand
	line *Line
	// allEvents holds all events, in order.
	allEvents []*mvccpb.Event
	// entries holds each group's changes.
	entries [][]change
	// nextEntry[g] is the number of changes that group g has applied.
	nextEntry []int
	applied   []mvcc.Applied
	// published is the last revision that the sink has received.
	published                 int64
	restored, publishedEvents int
	// bulk counts the revisions that have a bulk delete.
	bulk     int
	maxBytes int
}

// change is one group's part of a revision.
type change struct {
	revision int64
	events   []*mvccpb.Event
	subs     []uint32
	// bulk holds the bulk deletes. In this test each covers one key.
	bulk []mvcc.BulkDelete
}

func newMergeFixture(t *testing.T, seed uint64) *mergeFixture {
	t.Helper()
	f := &mergeFixture{t: t, rng: rand.New(rand.NewPCG(seed, 0)), published: 1}
	groups := 1 + f.rng.IntN(5)
	f.entries = make([][]change, groups)
	f.nextEntry = make([]int, groups)
	revision := int64(1)
	for range 150 {
		revision += 1 + f.rng.Int64N(2)*f.rng.Int64N(2) // gaps are legal
		changes := map[int]*change{}
		for sub := range 1 + f.rng.IntN(4) {
			// Most revisions have events in only one group.
			g := int(revision) % groups
			if revision%5 == 0 {
				g = f.rng.IntN(groups)
			}
			e := &mvccpb.Event{Kv: &mvccpb.KeyValue{
				Key: fmt.Appendf(nil, "%d.%d", revision, sub), ModRevision: revision,
				Value: make([]byte, f.rng.IntN(200)),
			}}
			f.allEvents = append(f.allEvents, e)
			if changes[g] == nil {
				changes[g] = &change{revision: revision}
			}
			if f.rng.IntN(20) == 0 {
				changes[g].bulk = append(changes[g].bulk, mvcc.BulkDelete{
					Rev: mvcc.Revision{Main: revision, Sub: int64(sub)}, Keys: 1, First: e.Kv.Key, Last: e.Kv.Key,
				})
				continue
			}
			changes[g].events = append(changes[g].events, e)
			changes[g].subs = append(changes[g].subs, uint32(sub))
		}
		for g, p := range changes {
			f.entries[g] = append(f.entries[g], *p)
		}
	}
	cfg := Config{Sink: f}
	if f.rng.IntN(2) == 0 {
		f.maxBytes = 1000 + f.rng.IntN(5000)
		cfg.MaxHeldBytes = f.maxBytes
	}
	for g := range groups {
		cfg.Groups = append(cfg.Groups, mvcc.GroupID(g+1))
		cfg.Applied = append(cfg.Applied, mvcc.Applied{Index: 1, Revision: 1})
	}
	f.applied = slices.Clone(cfg.Applied)
	f.line = New(cfg)
	return f
}

// between returns the keys of the expected events with revisions in (from, to].
func (f *mergeFixture) between(from, to int64) (names []string) {
	for _, e := range f.allEvents {
		if e.Kv.ModRevision > from && e.Kv.ModRevision <= to {
			names = append(names, string(e.Kv.Key))
		}
	}
	return names
}

// Publish implements Sink. It checks that events holds every event since the previous call, in order.
func (f *mergeFixture) Publish(events []*mvccpb.Event, revision int64) {
	require.Greater(f.t, revision, f.published)
	var got []string
	for _, e := range events {
		got = append(got, string(e.Kv.Key))
	}
	require.Equal(f.t, strings.Join(f.between(f.published, revision), " "), strings.Join(got, " "))
	f.published = revision
	f.publishedEvents += len(events)
}

// PublishBulk implements Sink. It expects all changes of exactly one revision.
func (f *mergeFixture) PublishBulk(events []*mvccpb.Event, spans []mvcc.Span, revision int64) {
	require.Greater(f.t, revision, f.published)
	var got []string
	for _, e := range events {
		got = append(got, string(e.Kv.Key))
	}
	for _, s := range spans {
		got = append(got, string(s.Key))
	}
	slices.Sort(got)
	require.Equal(f.t, f.between(f.published, revision), got)
	require.Equal(f.t, f.between(revision-1, revision), got)
	f.published = revision
	f.publishedEvents += len(got)
	f.bulk++
}

// Restored implements Sink.
func (f *mergeFixture) Restored(revision int64) {
	require.Greater(f.t, revision, f.published)
	f.published = revision
	f.restored++
}

// apply applies a group's next changes as one batch. It returns false if there are none.
func (f *mergeFixture) apply(g int) bool {
	left := f.entries[g][f.nextEntry[g]:]
	if len(left) == 0 {
		return false
	}
	out := &mvcc.Outcome{}
	for _, c := range left[:1+f.rng.IntN(min(4, len(left)))] {
		f.nextEntry[g]++
		f.applied[g].Index++
		f.applied[g].Revision = c.revision
		out.Events = append(out.Events, c.events...)
		out.Subs = append(out.Subs, c.subs...)
		out.Bulk = append(out.Bulk, c.bulk...)
	}
	f.line.Applied(mvcc.GroupID(g+1), f.applied[g], out)
	return true
}

// restore simulates a snapshot that advances group g past its next few changes.
func (f *mergeFixture) restore(g int) {
	n := f.rng.IntN(10)
	for ; n > 0 && f.nextEntry[g] < len(f.entries[g]); n-- {
		f.applied[g].Index++
		f.applied[g].Revision = f.entries[g][f.nextEntry[g]].revision
		f.nextEntry[g]++
	}
	f.line.Restored(mvcc.GroupID(g+1), f.applied[g])
}

// promise delivers a valid Promise for a random revision. The revision may be ahead of the applied changes.
func (f *mergeFixture) promise() {
	closed := f.allEvents[f.rng.IntN(len(f.allEvents))].Kv.ModRevision
	if f.rng.IntN(3) > 0 {
		// Usually pick a revision near the applied revision.
		closed = f.applied[f.rng.IntN(len(f.applied))].Revision + f.rng.Int64N(5)
	}
	closed = min(closed, f.allEvents[len(f.allEvents)-1].Kv.ModRevision)
	p := Promise{Closed: closed}
	for _, entries := range f.entries {
		n := 0
		for n < len(entries) && entries[n].revision <= closed {
			n++
		}
		p.Indexes = append(p.Indexes, uint64(1+n))
	}
	f.line.AddPromise(p)
}

func (f *mergeFixture) check() {
	var held int
	revisions := map[int64]int{}
	for _, q := range f.line.merge.queues {
		require.Len(f.t, q.subs, len(q.events))
		for _, e := range q.events {
			held += eventBytes(e)
			revisions[e.Kv.ModRevision] += eventBytes(e)
			require.Greater(f.t, e.Kv.ModRevision, f.line.Closed(), "published already")
		}
	}
	require.Equal(f.t, held, f.line.merge.queuedBytes)
	if f.maxBytes > 0 {
		largest := 0
		for _, n := range revisions {
			largest = max(largest, n)
		}
		require.LessOrEqual(f.t, held, f.maxBytes+largest)
	}
	require.Equal(f.t, f.line.Closed(), f.published)
}

// TestMerge applies the changes of several groups, and delivers promises, in random order. The Line must publish the
// events in revision order, and report any gap.
func TestMerge(t *testing.T) {
	var restored, publishedEvents, bulk int
	for seed := range uint64(300) {
		t.Run(fmt.Sprintf("seed=%d", seed), func(t *testing.T) {
			f := newMergeFixture(t, seed)
			snapshots := f.rng.IntN(3) == 0
			for left := len(f.entries); left > 0; {
				switch n := f.rng.IntN(40); {
				case n < 10:
					f.promise()
				case n == 10 && snapshots:
					f.restore(f.rng.IntN(len(f.entries)))
				default:
					f.apply(f.rng.IntN(len(f.entries)))
				}
				f.check()
				left = 0
				for g := range f.entries {
					if f.nextEntry[g] < len(f.entries[g]) {
						left++
					}
				}
			}
			last := f.allEvents[len(f.allEvents)-1].Kv.ModRevision
			p := Promise{Closed: last}
			for g := range f.applied {
				p.Indexes = append(p.Indexes, f.applied[g].Index)
			}
			f.line.AddPromise(p)
			require.Equal(t, last, f.published)
			f.check()
			require.Zero(t, f.line.merge.queuedBytes)
			if f.maxBytes == 0 && !snapshots {
				require.Zero(t, f.restored)
				require.Equal(t, len(f.allEvents), f.publishedEvents)
			}
			restored += f.restored
			publishedEvents += f.publishedEvents
			bulk += f.bulk
		})
	}
	require.Greater(t, restored, 300)
	require.Greater(t, publishedEvents, 20_000)
	require.Greater(t, bulk, 1000)
}

// TestSequencersPublish applies the changes of several groups in random order on the sequencer. The Line must publish
// the events in revision order.
func TestSequencersPublish(t *testing.T) {
	for seed := range uint64(100) {
		t.Run(fmt.Sprintf("seed=%d", seed), func(t *testing.T) {
			f := newMergeFixture(t, seed)
			for g := range f.applied {
				f.applied[g].Epoch = 1
				f.line.Applied(mvcc.GroupID(g+1), f.applied[g], &mvcc.Outcome{})
			}
			require.True(t, f.line.Begin(1))
			// owners maps each revision to its groups. A revision with several owners is multi-group.
			owners := map[int64][]int{}
			for g, entries := range f.entries {
				for _, c := range entries {
					owners[c.revision] = append(owners[c.revision], g)
				}
			}
			var handedOut int64 = 1
			last := f.allEvents[len(f.allEvents)-1].Kv.ModRevision
			var multiGroup int64
			for f.published < last {
				if handedOut < last && f.rng.IntN(3) == 0 && multiGroup == 0 {
					handedOut++
					switch groups := owners[handedOut]; len(groups) {
					case 0: // a gap: the request failed after taking the revision
						g := mvcc.GroupID(1 + f.rng.IntN(len(f.entries)))
						require.Equal(t, handedOut, f.line.Next(g))
						f.line.mu.Lock()
						s := &f.line.groups[f.line.groupIndex(g)]
						s.outstanding = s.outstanding[:len(s.outstanding)-1]
						f.line.mu.Unlock()
					case 1:
						require.Equal(t, handedOut, f.line.Next(mvcc.GroupID(groups[0]+1)))
					default:
						var changed mvcc.GroupSet
						for _, g := range groups {
							changed = changed.With(mvcc.GroupID(g + 1))
						}
						f.line.SetMultiGroupScope(changed)
						require.Equal(t, handedOut, f.line.NextMultiGroup())
						multiGroup = handedOut
					}
				}
				g := f.rng.IntN(len(f.entries))
				if f.nextEntry[g] < len(f.entries[g]) && f.entries[g][f.nextEntry[g]].revision <= handedOut {
					// Apply only one change, because the next change's revision might not be handed out yet.
					c := f.entries[g][f.nextEntry[g]]
					f.nextEntry[g]++
					f.applied[g].Index++
					f.applied[g].Revision = c.revision
					f.line.Applied(mvcc.GroupID(g+1), f.applied[g], &mvcc.Outcome{Events: c.events, Subs: c.subs, Bulk: c.bulk})
				}
				if multiGroup > 0 {
					require.Less(t, f.published, multiGroup)
					if !slices.ContainsFunc(owners[multiGroup], func(g int) bool { return f.applied[g].Revision < multiGroup }) {
						f.line.SettleMultiGroup()
						multiGroup = 0
					}
				}
				f.check()
			}
		})
	}
}

// TestMergePanicsOnDuplicateRevision checks that the merge panics if two groups report an event at the same revision
// and sub-revision. Otherwise the change would be published twice.
func TestMergePanicsOnDuplicateRevision(t *testing.T) {
	r := newRig(2, nil)
	for g := range mvcc.GroupID(2) {
		r.groups[g].Revision = 5
		r.Applied(g+1, r.groups[g], &mvcc.Outcome{
			Events: []*mvccpb.Event{{Kv: &mvccpb.KeyValue{ModRevision: 5}}}, Subs: []uint32{3},
		})
	}
	require.PanicsWithValue(t, "revline: two groups have an event at revision 5.3", func() {
		r.AddPromise(Promise{Closed: 5, Indexes: []uint64{1, 1}})
	})
}

// TestRevisionLargerThanMaxHeldBytes checks that no events are dropped when a single revision exceeds MaxHeldBytes. It
// covers both the sequencer and another member.
func TestRevisionLargerThanMaxHeldBytes(t *testing.T) {
	const many = 100
	large := make([]int64, many)
	for i := range large {
		large[i] = 3
	}
	forgot := 0
	small := func(c *Config) {
		c.MaxHeldBytes = 10 * eventOverhead
		c.OnEventsDropped = func() { forgot++ }
	}
	published := func(heard []string) (events int) {
		for _, s := range heard {
			require.NotContains(t, s, "restored")
			events += strings.Count(s, "@")
		}
		return events
	}

	r := newRig(2, small)
	r.begin(t, 1)
	require.EqualValues(t, 2, r.next(0))
	require.EqualValues(t, 3, r.next(1))
	r.apply(1, large...) // These changes are held back until revision 2 is applied.
	require.Zero(t, published(r.takeNotifications()))
	r.apply(0, 2)
	require.Equal(t, many+1, published(r.takeNotifications()))

	r = newRig(2, small)
	r.apply(0, 2)
	r.apply(1, large...)
	r.apply(0, 4)
	r.AddPromise(Promise{Closed: 4, Indexes: []uint64{r.groups[0].Index, r.groups[1].Index}})
	require.Equal(t, many+2, published(r.takeNotifications()))
	require.Zero(t, forgot)

	// Buffered events are dropped if many small revisions together exceed MaxHeldBytes.
	for rev := int64(5); rev < 5+many; rev++ {
		r.apply(0, rev)
	}
	require.Positive(t, forgot)
	r.AddPromise(Promise{Closed: 4 + many, Indexes: []uint64{r.groups[0].Index, r.groups[1].Index}})
	require.Contains(t, strings.Join(r.takeNotifications(), "\n"), "restored")
}
