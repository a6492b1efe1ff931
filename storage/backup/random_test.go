package backup_test

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"sort"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/testing/seeds"
	"github.com/pebbledash/pebbledash/storage/backup"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// TestRandomHistories checks the promises of docs/operations/backup.md in random histories of a repository.
func TestRandomHistories(t *testing.T) {
	for i := range uint64(8) {
		seed := seeds.First() + i
		t.Run(fmt.Sprint("PEBBLEDASH_SEED=", seed), func(t *testing.T) {
			s := &simulation{
				t: t, rng: rand.New(rand.NewPCG(seed, 0)), bucket: &memBucket{objects: map[string][]byte{}},
				now: baseTime, writes: map[string][]mvcc.Moment{}, hasJumps: seed%3 == 0, hasGaps: seed%4 == 0,
			}
			s.cfg = backup.Config{Store: s.bucket}
			_, err := backup.OpenOrCreate(t.Context(), s.cfg)
			require.NoError(t, err)
			s.beginLine()
			for range 30 {
				s.step()
				s.checkPlans()
			}
		})
	}
}

// simulation is a cluster with two followers and their repository.
type simulation struct {
	t                 *testing.T
	rng               *rand.Rand
	bucket            *memBucket
	cfg               backup.Config
	hasJumps, hasGaps bool
	now               time.Time
	line              string                   // the ID of the current cluster, and the seed of its line's name
	writes            map[string][]mvcc.Moment // all revisions of each cluster
	copied            [2]backup.Point          // the end of each follower's last segment
}

func (s *simulation) revision() int64 { return int64(len(s.writes[s.line])) }

// advance moves the clock, and writes at least minWrites revisions.
func (s *simulation) advance(minWrites int) {
	pauses := []time.Duration{time.Second, time.Second, time.Second, 10 * time.Minute, 40 * time.Minute, 5 * time.Hour}
	for range minWrites + s.rng.IntN(2)*s.rng.IntN(3) {
		s.now = s.now.Add(time.Second)
		s.writes[s.line] = append(s.writes[s.line], mvcc.Moment{Revision: s.revision() + 1, Time: s.now})
	}
	s.now = s.now.Add(pauses[s.rng.IntN(len(pauses))])
}

func (s *simulation) step() {
	s.advance(0)
	switch n := s.rng.IntN(20); {
	case n < 7:
		s.addSegment()
	case n < 12:
		s.backUp()
	case n < 13:
		s.beginLine()
	case n < 18:
		s.prune()
	case n == 18 && s.hasGaps:
		s.copied[s.rng.IntN(2)] = backup.Point{Revision: s.revision(), Time: s.now}
	case n == 19 && s.hasJumps:
		s.now = s.now.Add(time.Duration(s.rng.IntN(200)-100) * time.Hour)
	}
}

func (s *simulation) beginLine() {
	s.line = fmt.Sprint(len(s.writes))
	s.advance(1)
	s.copied = [2]backup.Point{{Revision: s.revision()}, {Revision: s.revision()}}
	s.backUp()
}

func (s *simulation) addSegment() {
	copied := &s.copied[s.rng.IntN(4)/3]
	head := backup.ChangesHead{To: backup.Mark{Revision: s.revision()}, Time: s.now}.OrderedAfter(*copied)
	s.t.Logf("%v: segment of line %s, from %d to %d", head.Time, s.line, copied.Revision, s.revision())
	addSegment(s.t, s.cfg, s.line, copied.Revision, s.revision(), head.Time, s.writes[s.line][copied.Revision:]...)
	*copied = backup.Point{Revision: s.revision(), Time: head.Time}
}

func (s *simulation) backUp() {
	t := s.t
	m := manifestAt(s.revision())
	clk := clock.NewManual(s.now)
	m.ClusterID = s.line
	m.Line = backup.LineName(s.line)
	m.MemberTime = s.now
	to := begin(t, backup.Config{Store: s.bucket, Clock: clk}, nil)
	if to.CanExtend() && to.Previous.Line == m.Line && s.rng.IntN(2) == 0 {
		require.NoError(t, to.WriteIncrement(t.Context(), strings.NewReader("changes")))
	} else {
		require.NoError(t, addFiles(t.Context(), to, content{"x": strings.Repeat("x", 50+s.rng.IntN(4)), "y": s.line}))
	}
	for s.rng.IntN(4) == 0 {
		s.advance(0)
		s.addSegment()
	}
	if s.rng.IntN(6) > 0 { // Otherwise the writer is killed.
		clk.Advance(s.now.Sub(m.MemberTime))
		to.Interval = time.Hour
		require.NoError(t, to.Finish(t.Context(), m))
		t.Logf("%v: backup %s of line %s, at %v", s.now, m.ID, s.line, m.Point())
	}
	require.NoError(t, to.Close())
}

// prune runs a Prune with a random rule, and checks each state in which a kill could leave the repository.
func (s *simulation) prune() {
	some := func(n int) int { return s.rng.IntN(2) * s.rng.IntN(n) }
	rule := backup.Retention{Last: some(4), Within: time.Duration(some(8)) * time.Hour / 2, Hourly: some(6), Daily: some(3), Weekly: some(3)}
	t := s.t
	r := open(s.t, s.cfg)
	before := catalog(s.t, s.cfg)
	if rule == (backup.Retention{}) || len(before.Backups) == 0 {
		return
	}
	var states []map[string][]byte
	s.bucket.beforeRequest = func() {
		if len(states) == 0 || len(states[len(states)-1]) != len(s.bucket.objects) {
			states = append(states, maps.Clone(s.bucket.objects))
		}
	}
	p, err := r.Prune(t.Context(), rule)
	require.NoError(t, err)
	t.Logf("prune %+v: %+v", rule, p)
	s.checkRule(rule, before)
	s.bucket.beforeRequest = nil
	want := slices.Sorted(maps.Keys(s.bucket.objects))
	for _, objects := range states {
		s.bucket.objects = maps.Clone(objects)
		s.checkPlans()
		_, err := r.Prune(t.Context(), rule)
		require.NoError(t, err)
		if !s.hasJumps { // A segment from before a jump backwards can keep an old line for one more Prune.
			require.Equal(t, want, slices.Sorted(maps.Keys(s.bucket.objects)), "the next Prune must have the same result")
		}
	}
	if i := s.rng.IntN(3 * len(states)); i < len(states) {
		t.Logf("the prune is killed after %d removals", i)
		s.bucket.objects = states[i]
	}
}

// checkRule checks the result of a complete Prune.
func (s *simulation) checkRule(rule backup.Retention, before *backup.Catalog) {
	t := s.t
	all := before.Backups
	after := catalog(s.t, s.cfg)
	newest := all[len(all)-1]
	wanted := map[string]bool{}
	start := newest
	used := map[string]bool{}
	for length, count := range map[time.Duration]int{time.Hour: rule.Hourly, 24 * time.Hour: rule.Daily, 168 * time.Hour: rule.Weekly} {
		for i := len(all) - 1; i >= 0 && count > 0; i-- {
			if all[i] == newest || !all[i].SteadyTime.Truncate(length).Equal(all[i+1].SteadyTime.Truncate(length)) {
				wanted[all[i].ID] = true
				count--
			}
		}
	}
	for i, m := range slices.Backward(all) {
		if m == newest || len(all)-i <= rule.Last || newest.SteadyTime.Sub(start.SteadyTime) < rule.Within {
			wanted[m.ID] = true
			start = m
		}
	}
	oldest := slices.Min(slices.Collect(maps.Keys(wanted)))
	for i, m := range all {
		isEnd := i == len(all)-1 || all[i+1].Line != m.Line
		want := wanted[m.ID] || (isEnd && m.ID > oldest)
		got := slices.Contains(after.IDs, m.ID)
		require.True(t, got == want || (got && isEnd && s.hasJumps), "backup %s: kept is %v", m.ID, got)
		for _, f := range slices.Concat(m.Files, m.Increments) {
			used[objectOf(f)] = used[objectOf(f)] || got
		}
	}
	for name := range s.bucket.objects {
		require.True(t, !strings.HasPrefix(name, "files/") || used[name] || strings.HasSuffix(name, newest.ID), "%s is unused", name)
	}
	for _, l := range before.Lines {
		for _, segment := range l.Segments {
			got := slices.ContainsFunc(after.Lines, func(l *backup.Line) bool { return slices.Contains(l.Segments, segment) })
			if (l.Name == start.Line && segment.To != start.Revision) || (l.Backups[0].ID > start.ID && segment.To > l.Backups[0].Revision) {
				require.Equal(t, l.Name != start.Line || segment.To > start.Revision, got, "segment %+v", segment)
			}
		}
	}
}

func objectOf(f backup.File) string {
	if strings.HasPrefix(f.Name, "increment-") {
		return "files/increments/" + f.Name + "_" + f.Generation
	}
	return fmt.Sprintf("files/%.2s/%s_%s", f.SHA, f.SHA, f.Generation)
}

// checkPlans compares the spans and the plans with the revisions that the stored objects can restore.
func (s *simulation) checkPlans() {
	t := s.t
	c := catalog(s.t, s.cfg)
	for _, l := range c.Lines {
		spans := l.Spans()
		writes := s.writes[l.ClusterID()]
		isCovered := false
		for _, w := range writes {
			rev := w.Revision
			isCovered = (isCovered && slices.ContainsFunc(l.Segments, func(g backup.Segment) bool { return g.After < rev && rev <= g.To })) ||
				slices.ContainsFunc(l.Backups, func(m *backup.Manifest) bool { return m.Revision == rev })
			isListed := slices.ContainsFunc(spans, func(p backup.Span) bool { return p.From.Revision <= rev && rev <= p.To.Revision })
			require.Equal(t, isCovered, isListed, "revision %d", rev)
			s.checkAt(c, l, backup.Point{Revision: rev}, isCovered, rev)
			if at := w.Time.Add(time.Duration(s.rng.IntN(3)-1) * time.Second); !s.hasJumps {
				isListed = slices.ContainsFunc(spans, func(p backup.Span) bool { return !at.Before(p.From.Time) && !at.After(p.To.Time) })
				s.checkAt(c, l, backup.Point{Time: at}, isListed, int64(sort.Search(len(writes), func(i int) bool { return writes[i].Time.After(at) })))
			}
		}
		for _, span := range spans {
			require.True(t, s.hasGaps || l.HoleAfter(span) == nil, "%v", l.HoleAfter(span))
		}
	}
	for _, check := range c.Checks(c.IDs) {
		s.checkPlan(check.Plan, check.Plan.Revision)
	}
}

func (s *simulation) checkAt(c *backup.Catalog, l *backup.Line, at backup.Point, isCovered bool, want int64) {
	p, err := c.At(s.t.Context(), l.Name, at)
	require.Equal(s.t, isCovered, err == nil, "%v: %v", at, err)
	if isCovered {
		s.checkPlan(p, want)
	}
}

// checkPlan checks that p uses only stored files, and leads to the revision without a hole.
func (s *simulation) checkPlan(p *backup.Plan, want int64) {
	reached := p.Backup.Revision
	ok := p.Revision == want
	for _, f := range slices.Concat(p.Backup.Files, p.Backup.Increments) {
		ok = ok && s.bucket.objects[objectOf(f)] != nil
	}
	for _, segment := range p.Segments {
		reached, ok = segment.To, ok && segment.After <= reached && reached <= segment.To
	}
	require.True(s.t, ok && (reached == want || (p.Partial && reached > want)), "revision %d has the plan %+v", want, p)
}
