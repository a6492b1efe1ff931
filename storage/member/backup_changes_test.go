package member_test

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"regexp"
	"runtime/debug"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/testing/seeds"
	"github.com/pebbledash/pebbledash/storage/auth"
	"github.com/pebbledash/pebbledash/storage/backup"
	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/route"
	"github.com/pebbledash/pebbledash/storage/sim"
)

// changesAfter returns the change set that follows a [backup.Mark], and the set's header.
func changesAfter(t *testing.T, m *member.Member, after backup.Mark, allowGap bool) (*bytes.Buffer, backup.ChangesHead, error) {
	t.Helper()
	var changes bytes.Buffer
	if err := m.WriteChanges(t.Context(), after, allowGap, &changes); err != nil {
		return nil, backup.ChangesHead{}, err
	}
	head, err := backup.ReadChangesHead(bytes.NewReader(changes.Bytes()))
	require.NoError(t, err)
	return &changes, head, nil
}

// addIncrement adds an incremental backup. It reports whether the backup lacks some changes because of a compaction.
func addIncrement(t *testing.T, m *member.Member, r *backup.Repository) (*backup.Manifest, bool) {
	t.Helper()
	to, err := r.Create(t.Context())
	require.NoError(t, err)
	p := to.Previous
	changes, head, err := changesAfter(t, m, p.Mark, true)
	require.NoError(t, err)
	require.NoError(t, to.WriteIncrement(t.Context(), changes))
	next := &backup.Manifest{
		ClusterID: p.ClusterID, Routes: p.Routes, Line: p.Line,
		Revision: head.To.Revision, Compacted: head.Compacted, Mark: head.To, MemberTime: head.Time,
	}
	require.NoError(t, to.Finish(t.Context(), next))
	require.NoError(t, to.Close())
	return next, head.Gap
}

// addSegment adds a [backup.Segment] with the changes after mark, and advances mark.
func addSegment(t *testing.T, m *member.Member, r *backup.Repository, mark *backup.Mark) error {
	t.Helper()
	changes, head, err := changesAfter(t, m, *mark, false)
	if err != nil {
		return err
	}
	_, err = r.AddSegment(t.Context(), backup.LineName("test"), head, changes)
	require.NoError(t, err)
	*mark = head.To
	// Wait for the next millisecond, because segments with the same revision are ordered by their time in milliseconds.
	<-clock.Real{}.NewTimer(time.Millisecond).C()
	return nil
}

func allKeys(t *testing.T, m *member.Member) (all []string) {
	t.Helper()
	res, err := m.Read(t.Context(), &evaluate.Range{Key: []byte{0}, End: []byte{0}}, false, evaluate.TableVersion{})
	require.NoError(t, err)
	for _, kv := range res.KVs {
		all = append(all, fmt.Sprintf("%q %d %d %d %d %x", kv.Key, kv.CreateRevision, kv.ModRevision, kv.Version, kv.Lease, kv.Value))
	}
	return all
}

func planAt(t *testing.T, r *backup.Repository, rev int64) (*backup.Plan, error) {
	t.Helper()
	c, err := r.Catalog(t.Context())
	require.NoError(t, err)
	if rev == 0 {
		return c.Newest("")
	}
	return c.At(t.Context(), "", backup.Point{Revision: rev})
}

// TestRestoreMoments checks that restoring a revision yields the keys that the member had at that revision.
// While the test sends random requests, it takes full and incremental backups and writes two series of
// segments.
func TestRestoreMoments(t *testing.T) {
	routes, err := route.Parse(route.DefaultResourceGroups, "/registry")
	require.NoError(t, err)
	seen := map[string]int{}
	for seed := seeds.First(); len(seen) < 6 || seen["history"] < scaleForShort(5); seed++ {
		require.Less(t, seen["history"], 50, "some cases never occur: %v", seen)
		t.Logf("seed %d", seed)
		restoreMoments(t, routes, seed, seen)
		seen["history"]++
	}
}

func restoreMoments(t *testing.T, routes *route.Table, seed uint64, seen map[string]int) {
	t.Helper()
	random := rand.New(rand.NewPCG(seed, 0))
	fs := engine.NewMem()
	m := start(t, engine.NewMem(), routes)
	r := repositoryOn(t, fs)
	model := sim.NewModel()
	gen := sim.NewGenerator(seed)
	gen.Keys = nil
	gen.MaxBigValueBytes = 2000
	for _, k := range groupKeys {
		gen.Keys = append(gen.Keys, []byte(k), []byte(k+"/2"), []byte(k+"/3"))
	}
	first := backUp(t, m, fs)
	ids := []string{first.ID}
	marks := []backup.Mark{first.Mark, first.Mark}
	keys := map[int64][]string{m.Revision(): nil}
	increment := func() backup.Mark {
		added, gap := addIncrement(t, m, r)
		ids = append(ids, added.ID)
		if gap {
			seen["increment with a gap"]++
		}
		return added.Mark
	}
	for range 600 {
		op := gen.Next(model)
		if g, ok := op.(*evaluate.LeaseGrant); ok {
			g.TTL = 1000 // No lease expires during the test.
		}
		if !sim.Writes(op) {
			continue
		}
		_, want := model.Do(op)
		_, err := m.Do(t.Context(), op, evaluate.TableVersion{})
		require.Equal(t, want == nil, err == nil, "%v, %v", want, err)
		keys[m.Revision()] = allKeys(t, m)
		switch n := random.IntN(100); {
		case n < 20:
			if err := addSegment(t, m, r, &marks[n%2]); errors.Is(err, mvcc.ErrCompacted) {
				marks[n%2] = increment()
			} else {
				require.NoError(t, err)
			}
		case n < 22:
			increment()
		case n < 23:
			ids = append(ids, backUp(t, m, fs).ID)
		}
	}
	if addSegment(t, m, r, &marks[0]) != nil {
		increment()
	}
	for _, v := range verifyBackups(t, r, ids...) {
		if v.MatchesSegments {
			seen["backup that equals the changes"]++
		}
	}
	for range 12 {
		rev := 1 + random.Int64N(m.Revision())
		plan, err := planAt(t, r, rev)
		if err != nil {
			require.ErrorContains(t, err, "does not cover that moment")
			seen["moment in a gap"]++
			continue
		}
		seen[fmt.Sprint("partial: ", plan.Partial)]++
		again := startFromPlan(t, r, plan, 0)
		require.Equal(t, rev, again.Revision())
		require.Equal(t, keys[rev], allKeys(t, again), "revision %d", rev)
		require.NoError(t, again.Close())
	}
	plan, err := planAt(t, r, 0)
	require.NoError(t, err)
	again := startFromPlan(t, r, plan, 0)
	sameStore(t, m, again)
	require.Equal(t, m.Bytes(), again.Bytes())
	requireUsable(t, m, again)
	require.NoError(t, errors.Join(again.Close(), m.Close()))
}

// TestRestoreLeasesAndUsers checks that leases and users are restored although they have no revisions. It restores to a
// point inside a [backup.Segment] (a file of changes), and to the segment's end.
func TestRestoreLeasesAndUsers(t *testing.T) {
	fs := engine.NewMem()
	m := start(t, engine.NewMem(), nil)
	r := repositoryOn(t, fs)
	users := func(version int64, name string) {
		_, err := m.WriteRecords(t.Context(), auth.Table, version, []mvcc.RecordWrite{{Key: "k", Value: []byte(name)}, {Key: "secret", Value: []byte("s")}})
		require.NoError(t, err)
	}
	mark := backUp(t, m, fs).Mark
	users(0, "before")
	do(t, m, &evaluate.LeaseGrant{ID: 1, TTL: 100})
	do(t, m, &evaluate.Put{Key: []byte("a"), Lease: 1})
	require.NoError(t, addSegment(t, m, r, &mark))
	users(1, "after")
	do(t, m, &evaluate.LeaseGrant{ID: 2, TTL: 200})
	do(t, m, &evaluate.LeaseGrant{ID: 3, TTL: 300})
	inside := do(t, m, &evaluate.Put{Key: []byte("b"), Lease: 2}).Revision
	end := do(t, m, &evaluate.LeaseRevoke{ID: 1}).Revision
	require.NoError(t, addSegment(t, m, r, &mark))

	for rev, want := range map[int64]struct {
		user string
		ttls map[int64]int64
	}{inside: {"before", map[int64]int64{1: 100, 2: 200}}, end: {"after", map[int64]int64{2: 200, 3: 300}}} {
		plan, err := planAt(t, r, rev)
		require.NoError(t, err)
		again := startFromPlan(t, r, plan, 0)
		_, rows, err := again.Records(auth.Table)
		require.NoError(t, err)
		require.Equal(t, map[string][]byte{"k": []byte(want.user)}, rows)
		ids, err := again.Leases(t.Context())
		require.NoError(t, err)
		ttls := map[int64]int64{}
		for _, id := range ids {
			info, err := again.LeaseTimeToLive(t.Context(), id, false)
			require.NoError(t, err)
			ttls[id] = info.GrantedTTL
		}
		require.Equal(t, want.ttls, ttls)
		require.NoError(t, again.Close())
	}
	require.NoError(t, m.Close())
}

// changesClock calls hook when WriteChanges dates its change set. By then WriteChanges has chosen its revision.
type changesClock struct {
	clock.Real
	hook func()
}

func (c changesClock) Now() time.Time {
	if stack := debug.Stack(); bytes.Contains(stack, []byte(").WriteChanges(")) && bytes.Contains(stack, []byte(").finishDating(")) {
		c.hook()
	}
	return c.Real.Now()
}

// TestLeaseDuringChanges grants a lease while change set A is being written. The lease must appear both in A and in the
// next set, B. This is because a full backup taken at the same time as A may lack the lease, and a restore from that
// backup continues with B.
func TestLeaseDuringChanges(t *testing.T) {
	var m *member.Member
	grant := sync.OnceFunc(func() { do(t, m, &evaluate.LeaseGrant{ID: 1, TTL: 100}) })
	m = start(t, engine.NewMem(), nil, func(c *member.Config) { c.Clock = changesClock{hook: grant} })
	mark := backUp(t, m, engine.NewMem()).Mark
	for range 2 {
		var set bytes.Buffer
		require.NoError(t, m.WriteChanges(t.Context(), mark, false, &set))
		changes, err := backup.NewChangesReader(&set)
		require.NoError(t, err)
		require.Equal(t, []mvcc.Lease{{ID: 1, TTL: 100}}, changes.State.Leases)
		mark = changes.Head.To
	}
	require.NoError(t, m.Close())
}

// TestIncrementCarriesChanges checks that an incremental backup after a compaction contains only the changed keys. The
// backup must also reflect a bulk delete, although the compaction has removed the tombstones.
func TestIncrementCarriesChanges(t *testing.T) {
	fs := engine.NewMem()
	m := start(t, engine.NewMem(), nil)
	r := repositoryOn(t, fs)
	random := rand.NewChaCha8([32]byte{})
	put := func(prefix string, n, size int) {
		for i := 0; i < n; i += 100 {
			var txn evaluate.Txn
			for k := i; k < min(n, i+100); k++ {
				value := make([]byte, size)
				_, _ = random.Read(value) // It never fails.
				txn.Success = append(txn.Success, &evaluate.Put{Key: fmt.Appendf(nil, "%s%05d", prefix, k), Value: value})
			}
			do(t, m, &txn)
		}
	}
	put("large/", 1000, 1000)
	put("small/", 3000, 1)
	mark := backUp(t, m, fs).Mark
	do(t, m, &evaluate.DeleteRange{Key: []byte("small/"), End: []byte("small0")})
	require.NoError(t, addSegment(t, m, r, &mark))
	plan, err := planAt(t, r, 0)
	require.NoError(t, err)
	again := startFromPlan(t, r, plan, 0)
	want, err := m.HashKV(t.Context(), 0)
	require.NoError(t, err)
	got, err := again.HashKV(t.Context(), 0)
	require.NoError(t, err)
	require.Equal(t, want, got)
	require.NoError(t, again.Close())

	put("large/", 10, 1000)
	do(t, m, &evaluate.Compact{Revision: m.Revision()})
	require.NoError(t, m.CompactWait(t.Context(), m.Revision()))
	added, gap := addIncrement(t, m, r)
	require.True(t, gap)
	require.Less(t, added.NewBytes, int64(13_000))
	require.EqualValues(t, 1000, verifyBackups(t, r, added.ID)[0].Rows.Keys)
	again = startFromPlan(t, r, added.Plan(), 0)
	sameStore(t, m, again)
	require.NoError(t, errors.Join(again.Close(), m.Close()))
}

// TestMarks checks that a backup.Mark distinguishes two clusters that were restored from one backup, although both
// clusters have the same ID, initial state and revisions.
func TestMarks(t *testing.T) {
	fs := engine.NewMem()
	m := start(t, engine.NewMem(), nil)
	r := repositoryOn(t, fs)
	do(t, m, &evaluate.Put{Key: []byte("k")})
	base := backUp(t, m, fs)
	one := startFromPlan(t, r, base.Plan(), 0)
	other := startFromPlan(t, r, base.Plan(), 0)
	require.NoError(t, m.CheckMark(t.Context(), base.Mark))
	require.ErrorIs(t, one.CheckMark(t.Context(), base.Mark), member.ErrDiverged, "another origin")

	// Imitate a mark from an older release, whose "origin" field is empty. CheckMark must still tell the clusters
	// apart.
	bumped := startFromPlan(t, r, base.Plan(), 1000)
	older := base.Mark
	older.Lineage = regexp.MustCompile(`"origin":\{.*?\}`).ReplaceAllString(older.Lineage, `"origin":{}`)
	require.NotEqual(t, base.Mark, older)
	require.NoError(t, m.CheckMark(t.Context(), older))
	require.ErrorIs(t, bumped.CheckMark(t.Context(), older), member.ErrDiverged, "a revision before the origin")
	require.NoError(t, bumped.Close())

	do(t, one, &evaluate.Put{Key: []byte("k"), Value: []byte("one")})
	mark := backUp(t, one, engine.NewMem()).Mark
	require.ErrorIs(t, other.CheckMark(t.Context(), mark), member.ErrDiverged, "a future revision")
	for _, m := range []*member.Member{other, other, one} {
		do(t, m, &evaluate.Put{Key: []byte("k"), Value: []byte("other")})
	}
	require.ErrorIs(t, other.CheckMark(t.Context(), mark), member.ErrDiverged, "another change")
	for _, m := range []*member.Member{one, other} {
		do(t, m, &evaluate.Compact{Revision: m.Revision()})
	}
	require.ErrorIs(t, other.CheckMark(t.Context(), mark), member.ErrDiverged, "another time")
	require.NoError(t, one.CheckMark(t.Context(), mark))
	require.NoError(t, errors.Join(one.Close(), other.Close(), m.Close()))
}

// TestRestoreKeepsTimes checks that a version restored from an incremental backup keeps its original time. This
// must hold even for a version that is in a group other than core and is older than the last compaction.
func TestRestoreKeepsTimes(t *testing.T) {
	routes, err := route.Parse(route.DefaultResourceGroups, "/registry")
	require.NoError(t, err)
	fs := engine.NewMem()
	now := new(jumpingClock)
	m := start(t, engine.NewMem(), routes, func(cfg *member.Config) { cfg.Clock = now })
	r := repositoryOn(t, fs)
	defer m.Close()
	require.Eventually(t, func() bool { return m.Formats() == group.NewestFormats }, testTimeout, time.Millisecond)
	put := func(name string) int64 {
		now.ahead.Add(int64(time.Hour))
		return do(t, m, &evaluate.Put{Key: []byte("/registry/pods/a/" + name)}).Revision
	}
	put("in-the-full-backup")
	backUp(t, m, fs)
	put("before-the-compaction")
	do(t, m, &evaluate.Compact{Revision: put("at-the-compaction")})
	put("after-the-compaction")
	addIncrement(t, m, r)
	plan, err := planAt(t, r, 0)
	require.NoError(t, err)
	again := startFromPlan(t, r, plan, 0)
	defer again.Close()

	times := func(m *member.Member) map[string]time.Time {
		all := map[string]time.Time{}
		require.NoError(t, m.Versions(t.Context(), &member.VersionsRequest{Key: []byte{0}, End: []byte{0}},
			func(*member.VersionsHead) error { return nil },
			func(v *member.PastVersion) error { all[string(v.Key)] = v.Time; return nil }))
		return all
	}
	require.Len(t, times(m), 4)
	require.Equal(t, times(m), times(again))
}
