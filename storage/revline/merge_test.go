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

// mergeFixture is a fixture that feeds random changes to a [Line]. Some revisions span several groups.
type mergeFixture struct {
	t    *testing.T
	rng  *rand.Rand
	line *Line
	// allEvents holds all events, in order.
	allEvents []*mvccpb.Event
	// entries holds each group's changes. at[g] is the number of changes that group g has applied.
	entries   [][]change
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
	h := &mergeFixture{t: t, rng: rand.New(rand.NewPCG(seed, 0)), published: 1}
	groups := 1 + h.rng.IntN(5)
	h.entries, h.nextEntry = make([][]change, groups), make([]int, groups)
	revision := int64(1)
	for range 150 {
		revision += 1 + h.rng.Int64N(2)*h.rng.Int64N(2) // gaps are legal
		changes := map[int]*change{}
		for sub := range 1 + h.rng.IntN(4) {
			// Most revisions have events in only one group.
			g := int(revision) % groups
			if revision%5 == 0 {
				g = h.rng.IntN(groups)
			}
			e := &mvccpb.Event{Kv: &mvccpb.KeyValue{
				Key: fmt.Appendf(nil, "%d.%d", revision, sub), ModRevision: revision,
				Value: make([]byte, h.rng.IntN(200)),
			}}
			h.allEvents = append(h.allEvents, e)
			if changes[g] == nil {
				changes[g] = &change{revision: revision}
			}
			if h.rng.IntN(20) == 0 {
				changes[g].bulk = append(changes[g].bulk, mvcc.BulkDelete{
					Rev: mvcc.Revision{Main: revision, Sub: int64(sub)}, Keys: 1, First: e.Kv.Key, Last: e.Kv.Key,
				})
				continue
			}
			changes[g].events, changes[g].subs = append(changes[g].events, e), append(changes[g].subs, uint32(sub))
		}
		for g, p := range changes {
			h.entries[g] = append(h.entries[g], *p)
		}
	}
	cfg := Config{Sink: h}
	if h.rng.IntN(2) == 0 {
		h.maxBytes = 1000 + h.rng.IntN(5000)
		cfg.MaxHeldBytes = h.maxBytes
	}
	for g := range groups {
		cfg.Groups = append(cfg.Groups, mvcc.GroupID(g+1))
		cfg.Applied = append(cfg.Applied, mvcc.Applied{Index: 1, Revision: 1})
	}
	h.applied = slices.Clone(cfg.Applied)
	h.line = New(cfg)
	return h
}

// between returns the keys of the expected events with revisions in (from, to].
func (h *mergeFixture) between(from, to int64) (names []string) {
	for _, e := range h.allEvents {
		if e.Kv.ModRevision > from && e.Kv.ModRevision <= to {
			names = append(names, string(e.Kv.Key))
		}
	}
	return names
}

// Publish implements Sink. It checks that events holds every event since the previous call, in order.
func (h *mergeFixture) Publish(events []*mvccpb.Event, revision int64) {
	require.Greater(h.t, revision, h.published)
	var got []string
	for _, e := range events {
		got = append(got, string(e.Kv.Key))
	}
	require.Equal(h.t, strings.Join(h.between(h.published, revision), " "), strings.Join(got, " "))
	h.published = revision
	h.publishedEvents += len(events)
}

// PublishBulk implements Sink. It expects all changes of exactly one revision.
func (h *mergeFixture) PublishBulk(events []*mvccpb.Event, spans []mvcc.Span, revision int64) {
	require.Greater(h.t, revision, h.published)
	var got []string
	for _, e := range events {
		got = append(got, string(e.Kv.Key))
	}
	for _, s := range spans {
		got = append(got, string(s.Key))
	}
	slices.Sort(got)
	require.Equal(h.t, h.between(h.published, revision), got)
	require.Equal(h.t, h.between(revision-1, revision), got)
	h.published = revision
	h.publishedEvents += len(got)
	h.bulk++
}

// Restored implements Sink.
func (h *mergeFixture) Restored(revision int64) {
	require.Greater(h.t, revision, h.published)
	h.published = revision
	h.restored++
}

// apply applies a group's next changes as one batch. It returns false if there are none.
func (h *mergeFixture) apply(g int) bool {
	left := h.entries[g][h.nextEntry[g]:]
	if len(left) == 0 {
		return false
	}
	out := &mvcc.Outcome{}
	for _, c := range left[:1+h.rng.IntN(min(4, len(left)))] {
		h.nextEntry[g]++
		h.applied[g].Index++
		h.applied[g].Revision = c.revision
		out.Events, out.Subs = append(out.Events, c.events...), append(out.Subs, c.subs...)
		out.Bulk = append(out.Bulk, c.bulk...)
	}
	h.line.Applied(mvcc.GroupID(g+1), h.applied[g], out)
	return true
}

// restore simulates a snapshot that advances group g past its next few changes.
func (h *mergeFixture) restore(g int) {
	n := h.rng.IntN(10)
	for ; n > 0 && h.nextEntry[g] < len(h.entries[g]); n-- {
		h.applied[g].Index++
		h.applied[g].Revision = h.entries[g][h.nextEntry[g]].revision
		h.nextEntry[g]++
	}
	h.line.Restored(mvcc.GroupID(g+1), h.applied[g])
}

// promise delivers a valid Promise for a random revision. The revision may be ahead of the applied changes.
func (h *mergeFixture) promise() {
	closed := h.allEvents[h.rng.IntN(len(h.allEvents))].Kv.ModRevision
	if h.rng.IntN(3) > 0 {
		// Usually pick a revision near the applied revision.
		closed = h.applied[h.rng.IntN(len(h.applied))].Revision + h.rng.Int64N(5)
	}
	closed = min(closed, h.allEvents[len(h.allEvents)-1].Kv.ModRevision)
	p := Promise{Closed: closed}
	for _, entries := range h.entries {
		n := 0
		for n < len(entries) && entries[n].revision <= closed {
			n++
		}
		p.Indexes = append(p.Indexes, uint64(1+n))
	}
	h.line.AddPromise(p)
}

func (h *mergeFixture) check() {
	var held int
	revisions := map[int64]int{}
	for _, q := range h.line.merge.queues {
		require.Len(h.t, q.subs, len(q.events))
		for _, e := range q.events {
			held += eventBytes(e)
			revisions[e.Kv.ModRevision] += eventBytes(e)
			require.Greater(h.t, e.Kv.ModRevision, h.line.Closed(), "published already")
		}
	}
	require.Equal(h.t, held, h.line.merge.queuedBytes)
	if h.maxBytes > 0 {
		largest := 0
		for _, n := range revisions {
			largest = max(largest, n)
		}
		require.LessOrEqual(h.t, held, h.maxBytes+largest)
	}
	require.Equal(h.t, h.line.Closed(), h.published)
}

// TestMerge applies the changes of several groups, and delivers promises, in random order. The Line must publish the
// events in revision order, and report any gap.
func TestMerge(t *testing.T) {
	var restored, together, bulk int
	for seed := range uint64(300) {
		t.Run(fmt.Sprintf("seed=%d", seed), func(t *testing.T) {
			h := newMergeFixture(t, seed)
			snapshots := h.rng.IntN(3) == 0
			for left := len(h.entries); left > 0; {
				switch n := h.rng.IntN(40); {
				case n < 10:
					h.promise()
				case n == 10 && snapshots:
					h.restore(h.rng.IntN(len(h.entries)))
				default:
					h.apply(h.rng.IntN(len(h.entries)))
				}
				h.check()
				left = 0
				for g := range h.entries {
					if h.nextEntry[g] < len(h.entries[g]) {
						left++
					}
				}
			}
			last := h.allEvents[len(h.allEvents)-1].Kv.ModRevision
			p := Promise{Closed: last}
			for g := range h.applied {
				p.Indexes = append(p.Indexes, h.applied[g].Index)
			}
			h.line.AddPromise(p)
			require.Equal(t, last, h.published)
			h.check()
			require.Zero(t, h.line.merge.queuedBytes)
			if h.maxBytes == 0 && !snapshots {
				require.Zero(t, h.restored)
				require.Equal(t, len(h.allEvents), h.publishedEvents)
			}
			restored += h.restored
			together += h.publishedEvents
			bulk += h.bulk
		})
	}
	require.Greater(t, restored, 300)
	require.Greater(t, together, 20_000)
	require.Greater(t, bulk, 1000)
}

// TestSequencersPublish applies the changes of several groups in random order on the sequencer. The Line must publish
// the events in revision order.
func TestSequencersPublish(t *testing.T) {
	for seed := range uint64(100) {
		t.Run(fmt.Sprintf("seed=%d", seed), func(t *testing.T) {
			h := newMergeFixture(t, seed)
			for g := range h.applied {
				h.applied[g].Epoch = 1
				h.line.Applied(mvcc.GroupID(g+1), h.applied[g], &mvcc.Outcome{})
			}
			require.True(t, h.line.Begin(1))
			// owners maps each revision to its groups. A revision with several owners is multi-group.
			owners := map[int64][]int{}
			for g, entries := range h.entries {
				for _, c := range entries {
					owners[c.revision] = append(owners[c.revision], g)
				}
			}
			var handedOut int64 = 1
			last := h.allEvents[len(h.allEvents)-1].Kv.ModRevision
			var multiGroup int64
			for h.published < last {
				if handedOut < last && h.rng.IntN(3) == 0 && multiGroup == 0 {
					handedOut++
					switch groups := owners[handedOut]; len(groups) {
					case 0: // a gap: the request failed after taking the revision
						g := mvcc.GroupID(1 + h.rng.IntN(len(h.entries)))
						require.Equal(t, handedOut, h.line.Next(g))
						h.line.mu.Lock()
						s := &h.line.groups[h.line.groupIndex(g)]
						s.outstanding = s.outstanding[:len(s.outstanding)-1]
						h.line.mu.Unlock()
					case 1:
						require.Equal(t, handedOut, h.line.Next(mvcc.GroupID(groups[0]+1)))
					default:
						var changed mvcc.GroupSet
						for _, g := range groups {
							changed = changed.With(mvcc.GroupID(g + 1))
						}
						h.line.SetMultiGroupScope(changed)
						require.Equal(t, handedOut, h.line.NextMultiGroup())
						multiGroup = handedOut
					}
				}
				g := h.rng.IntN(len(h.entries))
				if h.nextEntry[g] < len(h.entries[g]) && h.entries[g][h.nextEntry[g]].revision <= handedOut {
					// Apply only one change, because the next change's revision might not be handed out yet.
					c := h.entries[g][h.nextEntry[g]]
					h.nextEntry[g]++
					h.applied[g].Index++
					h.applied[g].Revision = c.revision
					h.line.Applied(mvcc.GroupID(g+1), h.applied[g], &mvcc.Outcome{Events: c.events, Subs: c.subs, Bulk: c.bulk})
				}
				if multiGroup > 0 {
					require.Less(t, h.published, multiGroup)
					if !slices.ContainsFunc(owners[multiGroup], func(g int) bool { return h.applied[g].Revision < multiGroup }) {
						h.line.SettleMultiGroup()
						multiGroup = 0
					}
				}
				h.check()
			}
		})
	}
}

// TestMergePanicsOnDuplicateRevision checks that the merge panics if two groups report an event at the same revision and
// sub-revision. Otherwise the change would be published twice.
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
