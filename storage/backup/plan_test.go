package backup_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/backup"
	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

func atSecond(n int) time.Time { return baseTime.Add(time.Duration(n) * time.Second) }

// addSegment adds a segment without versions.
func addSegment(t *testing.T, cfg backup.Config, line string, after, to int64, now time.Time, moments ...mvcc.Moment) {
	t.Helper()
	addHead(t, cfg, line, backup.ChangesHead{After: backup.Mark{Revision: after}, To: backup.Mark{Revision: to}, Time: now}, moments)
}

func addHead(t *testing.T, cfg backup.Config, line string, head backup.ChangesHead, moments []mvcc.Moment) {
	t.Helper()
	var changes bytes.Buffer
	w, err := backup.NewChangesWriter(&changes, head, new(backup.State), moments)
	require.NoError(t, err)
	require.NoError(t, w.Finish())
	_, err = open(t, cfg).AddSegment(t.Context(), backup.LineName(line), head, &changes)
	require.NoError(t, err)
}

// addToLine adds a backup to the given line, as "backup follow" does when it takes a backup every hour.
func addToLine(t *testing.T, cfg backup.Config, line string, revision int64, now time.Time) {
	t.Helper()
	m := &backup.Manifest{ClusterID: line, Revision: revision, Line: backup.LineName(line), Mark: backup.Mark{Revision: revision}, MemberTime: now}
	_, err := add(t.Context(), cfg, content{"x": fmt.Sprint(line, revision)}, m, now, time.Hour)
	require.NoError(t, err)
}

// coverage lists the ranges of revisions that can be restored, each as "clusterID:from-to".
func coverage(t *testing.T, cfg backup.Config) (text string) {
	t.Helper()
	for _, l := range catalog(t, cfg).Lines {
		for _, s := range l.Spans() {
			text += fmt.Sprintf("%s:%d-%d ", l.ClusterID(), s.From.Revision, s.To.Revision)
		}
	}
	return text
}

func TestPlans(t *testing.T) {
	cfg := backup.Config{Dir: "r", FS: engine.NewMem()}
	addToLine(t, cfg, "a", 10, atSecond(0))
	addSegment(t, cfg, "a", 10, 20, atSecond(10), mvcc.Moment{Revision: 11, Time: atSecond(2)}, mvcc.Moment{Revision: 16, Time: atSecond(7)})
	addSegment(t, cfg, "a", 20, 20, atSecond(20))
	addToLine(t, cfg, "a", 25, atSecond(25)) // within a segment
	addSegment(t, cfg, "a", 20, 30, atSecond(30))
	addSegment(t, cfg, "a", 30, 35, atSecond(1e9)) // The clock jumps forward.
	addSegment(t, cfg, "a", 35, 40, atSecond(40))
	addSegment(t, cfg, "a", 40, 45, atSecond(-1e9)) // The clock jumps back.
	addSegment(t, cfg, "a", 45, 50, atSecond(50))
	addSegment(t, cfg, "a", 50, 60, atSecond(60))
	addSegment(t, cfg, "a", 70, 80, atSecond(80)) // This segment is unusable: revisions 61 to 70 are missing.
	addToLine(t, cfg, "a", 90, atSecond(90))
	addSegment(t, cfg, "a", 93, 96, atSecond(96)) // A second writer added this segment.
	addSegment(t, cfg, "a", 90, 99, atSecond(99))
	addToLine(t, cfg, "b", 99, atSecond(200))
	require.Equal(t, "a:10-60 a:90-99 b:99-99 ", coverage(t, cfg))

	c := catalog(t, cfg)
	describe := func(p *backup.Plan, err error) string {
		if err != nil {
			return err.Error()
		}
		text := fmt.Sprint(p.Revision, " from ", p.Backup.Revision)
		for _, s := range p.Segments {
			text += fmt.Sprint(",", s.To)
		}
		return fmt.Sprint(text, " partial=", p.Partial)
	}
	for at, want := range map[backup.Point]string{
		{Revision: 10}:       "10 from 10 partial=false",
		{Revision: 15}:       "15 from 10,20 partial=true",
		{Revision: 20}:       "20 from 10,20,20 partial=false",
		{Revision: 22}:       "22 from 10,20,20,30 partial=true",
		{Revision: 27}:       "27 from 25,30 partial=true",
		{Revision: 75}:       "nearest earlier moment is revision 60 (2026-01-02T03:05:05Z); the nearest later moment is revision 90",
		{Revision: 96}:       "96 from 90,99 partial=true",
		{Revision: 99}:       "choose one with --line",
		{Time: atSecond(-1)}: "does not cover", // before the first backup
		{Time: atSecond(75)}: "does not cover",
		{Time: atSecond(1)}:  "10 from 10 partial=false",
		{Time: atSecond(5)}:  "15 from 10,20 partial=true",
		{Time: atSecond(15)}: "20 from 10,20 partial=false",
		{Time: atSecond(55)}: "60 from 25,30,35,40,45,50,60 partial=true",
		{Time: atSecond(60)}: "60 from 25,30,35,40,45,50,60 partial=false",
	} {
		require.Contains(t, describe(c.At(t.Context(), "", at)), want, at)
	}
	require.Contains(t, describe(c.Newest("")), "choose one with --line")
	require.Equal(t, "99 from 99 partial=false", describe(c.Newest(backup.LineName("b"))))
	require.Equal(t, "99 from 90,99 partial=false", describe(c.Newest(backup.LineName("a"))))
}

// TestRetention adds hourly backups for ten days, and prunes after each.
func TestRetention(t *testing.T) {
	cfg := backup.Config{Dir: "r", FS: engine.NewMem()}
	rule := backup.Retention{Within: 3 * time.Hour, Hourly: 5, Daily: 2, Weekly: 2}
	line := "a"
	revision := int64(0)
	// addHourly adds the next backup at the given time. The nth backup has revision 10*n.
	addHourly := func(now time.Time) {
		revision += 10
		addToLine(t, cfg, line, revision, now)
		addSegment(t, cfg, line, revision, revision+10, now.Add(time.Minute))
		_, err := open(t, cfg).Prune(t.Context(), rule)
		require.NoError(t, err)
	}
	monday := time.Date(2026, 1, 5, 0, 30, 0, 0, time.UTC)
	now := monday
	for range 9*24 + 12 {
		addHourly(now)
		now = now.Add(time.Hour)
	}
	// The rule keeps the last backup of the previous week, the last backup of the previous day, five hourly
	// backups, and every moment of the last three hours.
	require.Equal(t, "a:1680-1680 a:2160-2160 a:2240-2240 a:2250-2290 ", coverage(t, cfg))

	addHourly(now.AddDate(10, 0, 0))
	require.Equal(t, "a:1680-1680 a:2160-2160 a:2250-2250 a:2260-2300 ", coverage(t, cfg), "a jump of ten years must count as one hour")
	addHourly(now.AddDate(-10, 0, 0))
	require.Equal(t, "a:1680-1680 a:2160-2160 a:2250-2250 a:2260-2310 ", coverage(t, cfg), "a jump backwards must not count")

	line = "b"
	for i := range 10 {
		addHourly(now.Add(time.Duration(i) * time.Hour))
	}
	require.Equal(t, "a:1680-1680 a:2160-2160 a:2300-2310 b:2360-2360 b:2370-2410 ", coverage(t, cfg), "the end of the old line must be kept")
}

// TestRetentionWithoutSchedule takes daily backups, and one more after the clock has jumped years ahead. Prune must
// count the jump as one day, so that the earlier backups do not all expire.
func TestRetentionWithoutSchedule(t *testing.T) {
	cfg := backup.Config{Dir: "r", FS: engine.NewMem()}
	for i, days := range []int{0, 1, 2, 3, 4, 5000} {
		_, err := create(t.Context(), cfg, content{"x": "1"}, int64(i+1), baseTime.AddDate(0, 0, days))
		require.NoError(t, err)
	}
	_, err := open(t, cfg).Prune(t.Context(), backup.Retention{Within: 72 * time.Hour})
	require.NoError(t, err)
	require.Equal(t, "c:3-3 c:4-4 c:5-5 c:6-6 ", coverage(t, cfg))
}

// TestRetentionKeepsTheFollowedLine checks that Prune keeps line "a" while "backup follow" is adding segments to it,
// although the newest backup is on line "b".
func TestRetentionKeepsTheFollowedLine(t *testing.T) {
	cfg := backup.Config{Dir: "r", FS: engine.NewMem()}
	addToLine(t, cfg, "a", 10, atSecond(0))
	addToLine(t, cfg, "a", 20, atSecond(10))
	addToLine(t, cfg, "b", 25, atSecond(20))
	addSegment(t, cfg, "a", 20, 30, atSecond(30))
	_, err := prune(t.Context(), cfg, 1)
	require.NoError(t, err)
	require.Equal(t, "a:20-30 b:25-25 ", coverage(t, cfg))

	addToLine(t, cfg, "b", 40, atSecond(40))
	_, err = prune(t.Context(), cfg, 1)
	require.NoError(t, err)
	require.Equal(t, "a:20-30 b:40-40 ", coverage(t, cfg), "the lines overlap, so b has not replaced a")
}

// TestNewestWithDamagedManifest checks that Catalog.Newest does not fall back to an older Line if the newest manifest
// is damaged.
func TestNewestWithDamagedManifest(t *testing.T) {
	cfg := backup.Config{Dir: "r", FS: engine.NewMem()}
	addToLine(t, cfg, "a", 10, atSecond(0))
	addToLine(t, cfg, "b", 20, atSecond(10))
	f, err := cfg.FS.Create("r/backups/"+list(t, cfg)[1]+".json", "test")
	require.NoError(t, err)
	require.NoError(t, f.Close())
	_, err = catalog(t, cfg).Newest("")
	require.ErrorContains(t, err, "is damaged")
	_, err = catalog(t, cfg).Newest(backup.LineName("a"))
	require.NoError(t, err)
}

// failingFS wraps fs so that one kind of operation fails if the path contains the given substring.
func failingFS(fs engine.FS, kind errorfs.OpKind, part string, err error) engine.FS {
	return engine.WrapFaulty(fs, errorfs.InjectorFunc(func(op errorfs.Op) error {
		if op.Kind == kind && strings.Contains(op.Path, part) {
			return err
		}
		return nil
	}))
}

func memScratch(fs engine.FS) backup.Scratch {
	return backup.Scratch{FS: fs, Dir: "s", Progress: func(int64) {}}
}

// If reading the repository fails or the scratch directory is unusable, Verify reports an error. It must not report
// the backup as damaged.
func TestVerifyIOErrorIsNotDamage(t *testing.T) {
	mem := engine.NewMem()
	addToLine(t, backup.Config{Dir: "r", FS: mem}, "a", 10, atSecond(10))
	for _, tc := range []struct {
		repository, scratch engine.FS
		want                error
	}{
		{failingFS(mem, errorfs.OpOpen, "r/files/", syscall.EACCES), engine.NewMem(), syscall.EACCES},
		{failingFS(mem, errorfs.OpFileRead, "r/files/", syscall.ESTALE), engine.NewMem(), syscall.ESTALE},
		{mem, failingFS(engine.NewMem(), errorfs.OpFileWrite, "", syscall.ENOSPC), syscall.ENOSPC},
		{mem, failingFS(engine.NewMem(), errorfs.OpFileWrite, "", syscall.EIO), syscall.EIO},
		{mem, failingFS(engine.NewMem(), errorfs.OpMkdirAll, "", syscall.EROFS), syscall.EROFS},
	} {
		cfg := backup.Config{Dir: "r", FS: tc.repository}
		c := catalog(t, cfg)
		got := backup.VerifyResult{}
		scratch := memScratch(tc.scratch)
		require.NoError(t, open(t, cfg).Verify(t.Context(), c.Checks(c.IDs), scratch, func(v backup.VerifyResult) { got = v }))
		require.Empty(t, got.Damage)
		require.ErrorIs(t, got.Err, tc.want)
	}
}

// A store that is too busy for one object has not lost it.
func TestRefusalIsNotDamage(t *testing.T) {
	mem := engine.NewMem()
	addToLine(t, backup.Config{Dir: "r", FS: mem}, "a", 10, atSecond(10))
	for _, cause := range []error{backup.ErrBusy, syscall.ETIMEDOUT, context.DeadlineExceeded, context.Canceled, syscall.EIO} {
		cfg := backup.Config{Dir: "r", FS: failingFS(mem, errorfs.OpFileRead, "r/files/", cause)}
		_, err := catalog(t, cfg).Rehearse(t.Context(), "", memScratch(engine.NewMem()))
		require.ErrorIs(t, err, cause)
		require.Equal(t, errors.Is(cause, syscall.EIO), errors.Is(err, backup.ErrNotRestorable), cause)
	}
}

// If the scratch disk fills up during a flush, the database blocks forever. Verify must report the failure and remove
// the files. The failed database must not affect the check of the next backup.
func TestVerifyAfterFailedFlush(t *testing.T) {
	cfg := backup.Config{Dir: "r", FS: engine.NewMem()}
	addToLine(t, cfg, "a", 10, atSecond(10))
	addToLine(t, cfg, "b", 20, atSecond(20))
	var isFull atomic.Bool
	disk := engine.WrapFaulty(engine.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
		// This test's backups have no tables, so only a flush writes one.
		if isFull.Load() && op.Kind == errorfs.OpFileWrite && strings.HasSuffix(op.Path, ".sst") {
			return syscall.ENOSPC
		}
		return nil
	}))
	verify := func() (results []backup.VerifyResult) {
		c := catalog(t, cfg)
		scratch := memScratch(disk)
		require.NoError(t, open(t, cfg).Verify(t.Context(), c.Checks(c.IDs), scratch, func(v backup.VerifyResult) {
			_, err := disk.Stat(scratch.Dir)
			require.ErrorIs(t, err, os.ErrNotExist)
			results = append(results, v)
			isFull.Store(false)
		}))
		require.Len(t, results, 2)
		return results
	}
	want := verify()
	isFull.Store(true)
	got := verify()
	require.Empty(t, got[0].Damage)
	require.ErrorContains(t, got[0].Err, "the scratch directory is full")
	require.Equal(t, want[1], got[1])
}

// If the scratch disk fails while Verify replays the segments, the findings about the backup itself are still reported.
func TestVerifyKeepsFindingsAfterFailedFlush(t *testing.T) {
	cfg := backup.Config{Dir: "r", FS: engine.NewMem()}
	addToLine(t, cfg, "a", 10, atSecond(10))
	addSegment(t, cfg, "a", 10, 20, atSecond(20))
	// verify lets the given number of tables be written.
	verify := func(maxTables int64) (v backup.VerifyResult) {
		var tables atomic.Int64
		disk := engine.WrapFaulty(engine.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
			switch {
			case !strings.HasSuffix(op.Path, ".sst"):
			case op.Kind == errorfs.OpCreate:
				tables.Add(1)
			case op.Kind == errorfs.OpFileWrite && tables.Load() > maxTables:
				return syscall.ENOSPC
			}
			return nil
		}))
		c := catalog(t, cfg)
		require.NoError(t, open(t, cfg).Verify(t.Context(), c.Checks(c.IDs), memScratch(disk), func(r backup.VerifyResult) { v = r }))
		return v
	}
	want := verify(100)
	got := verify(1)
	require.NoError(t, want.Err)
	require.NotZero(t, want.Hash)
	require.ErrorContains(t, got.Err, "the scratch directory is full")
	require.Equal(t, want.Hash, got.Hash)
}

// If a prune removes a backup after the catalog was read, Verify does not report that backup as damaged.
func TestVerifyDuringPrune(t *testing.T) {
	cfg := backup.Config{Dir: "r", FS: engine.NewMem()}
	old, err := create(t.Context(), cfg, content{"x": "1"}, 5, baseTime)
	require.NoError(t, err)
	_, err = create(t.Context(), cfg, content{"x": "2"}, 6, atSecond(1))
	require.NoError(t, err)
	checks := catalog(t, cfg).Checks([]string{old.ID})
	_, err = prune(t.Context(), cfg, 1)
	require.NoError(t, err)
	var got backup.VerifyResult
	require.NoError(t, open(t, cfg).Verify(t.Context(), checks, memScratch(engine.NewMem()), func(v backup.VerifyResult) { got = v }))
	require.Empty(t, got.Damage)
	require.ErrorContains(t, got.Err, "prune")
}

// A bucket removes several segments at once, so a catalog that is read during a prune can have a hole. Verify does not
// report a hole as damage if the segment after it was pruned. A segment that is listed but cannot be found was not pruned.
func TestVerifyHoleDuringPrune(t *testing.T) {
	cfg := backup.Config{Dir: "r", FS: engine.NewMem()}
	addToLine(t, cfg, "a", 10, atSecond(0))
	addSegment(t, cfg, "a", 20, 30, atSecond(30))
	addToLine(t, cfg, "a", 40, atSecond(3600))
	checks := catalog(t, cfg).Checks(list(t, cfg)[:1])
	verify := func(fs engine.FS) (v backup.VerifyResult) {
		r := open(t, backup.Config{Dir: "r", FS: fs})
		require.NoError(t, r.Verify(t.Context(), checks, memScratch(engine.NewMem()), func(got backup.VerifyResult) { v = got }))
		return v
	}
	v := verify(failingFS(cfg.FS, errorfs.OpOpen, "30-", os.ErrNotExist))
	require.Contains(t, strings.Join(v.Damage, "\n"), "revisions 11 to 20 are missing")

	p, err := open(t, cfg).Prune(t.Context(), backup.Retention{Hourly: 2})
	require.NoError(t, err)
	require.Empty(t, p.Removed)
	v = verify(cfg.FS)
	require.NotContains(t, strings.Join(v.Damage, "\n"), "are missing")
	require.ErrorContains(t, v.Err, "pruned during verification")
}

// TestRevisionGaps checks Find and Verify when the changes of revisions 21 to 30 are lost, or were compacted before
// they were stored.
func TestRevisionGaps(t *testing.T) {
	const hole = "revisions 21 to 30 are missing, so the later segments up to revision 50"
	for _, compacted := range []int64{5, 25} {
		cfg := backup.Config{Dir: "r", FS: engine.NewMem()}
		// damage returns the problems that Verify reports. They include irrelevant ones, because this test's backups
		// hold fake data.
		damage := func() (text string) {
			c := catalog(t, cfg)
			scratch := memScratch(engine.NewMem())
			require.NoError(t, open(t, cfg).Verify(t.Context(), c.Checks(c.IDs), scratch, func(v backup.VerifyResult) {
				text += strings.Join(v.Damage, "\n")
			}))
			return text
		}
		addToLine(t, cfg, "a", 10, atSecond(10))
		addSegment(t, cfg, "a", 10, 20, atSecond(20))
		require.NotContains(t, damage(), "are missing")

		addHead(t, cfg, "a", backup.ChangesHead{After: backup.Mark{Revision: 30}, To: backup.Mark{Revision: 40}, Time: atSecond(40), Compacted: compacted}, nil)
		addSegment(t, cfg, "a", 40, 50, atSecond(50))
		_, err := catalog(t, cfg).Find(backup.Latest)
		require.ErrorContains(t, err, hole)
		require.ErrorContains(t, err, "--at=20")
		require.Contains(t, damage(), hole)

		addToLine(t, cfg, "a", 55, atSecond(55))
		addSegment(t, cfg, "a", 50, 60, atSecond(60))
		p, err := catalog(t, cfg).Find(backup.Latest)
		require.NoError(t, err)
		require.EqualValues(t, 60, p.Revision)
		require.Equal(t, compacted < 20, strings.Contains(damage(), hole))

		// A hole is harmless if a compaction caused it, and Verify learns that from the next segment. If that segment
		// is unreadable, Verify must report a read error instead of damage.
		c := catalog(t, cfg)
		unreadable := backup.Config{Dir: "r", FS: failingFS(cfg.FS, errorfs.OpOpen, "r/changes/", syscall.EACCES)}
		var errs []error
		require.NoError(t, open(t, unreadable).Verify(t.Context(), c.Checks(c.IDs), memScratch(engine.NewMem()), func(v backup.VerifyResult) {
			require.NotContains(t, strings.Join(v.Damage, "\n"), hole)
			errs = append(errs, v.Err)
		}))
		require.ErrorIs(t, errors.Join(errs...), syscall.EACCES)

		_, err = open(t, cfg).Prune(t.Context(), backup.Retention{Last: 1})
		require.NoError(t, err)
		// Prune can keep an old backup and remove the segments after it. Such a gap is not damage.
		addToLine(t, cfg, "a", 10, atSecond(10))
		require.NotContains(t, damage(), "are missing")
	}
}

// TestLatestOfTwoLines checks how Find(Latest) chooses between two lines of backups. The older line reaches revision
// 30. The newer line starts at the revision given in each case.
func TestLatestOfTwoLines(t *testing.T) {
	for name, c := range map[string]struct {
		revision, want int64
		unconfirmed    bool
	}{
		"a lagging member without a quorum": {25, 30, true},
		"a current member without a quorum": {35, 35, true},
	} {
		cfg := backup.Config{Dir: "r", FS: engine.NewMem()}
		begin := func(line string, revision int64, now time.Time, unconfirmed bool) {
			_, err := add(t.Context(), cfg, content{"x": line}, &backup.Manifest{
				ClusterID: "c", Revision: revision, Line: backup.LineName(line), Mark: backup.Mark{Revision: revision},
				MemberTime: now, Unconfirmed: unconfirmed,
			}, now, 0)
			require.NoError(t, err)
		}
		begin("a", 10, atSecond(10), false)
		addSegment(t, cfg, "a", 10, 30, atSecond(30))
		begin("b", c.revision, atSecond(40), c.unconfirmed)
		p, err := catalog(t, cfg).Find(backup.Latest)
		require.NoError(t, err, name)
		require.Equal(t, c.want, p.Revision, name)

		_, err = prune(t.Context(), cfg, 1)
		require.NoError(t, err)
		p, err = catalog(t, cfg).Find(backup.Latest)
		require.NoError(t, err, name)
		require.Equal(t, c.want, p.Revision, "%s, after a prune", name)
	}
}

// Two backups of one revision can differ in users and leases. Find(Latest) must choose the second, even if it came from
// a member whose clock is behind.
func TestLatestOfOneRevision(t *testing.T) {
	cfg := backup.Config{Dir: "r", FS: engine.NewMem()}
	addToLine(t, cfg, "a", 10, atSecond(300))
	addToLine(t, cfg, "a", 10, atSecond(60))
	p, err := catalog(t, cfg).Find(backup.Latest)
	require.NoError(t, err)
	require.Equal(t, list(t, cfg)[1], p.Backup.ID)
}

// A backup from a member with a slow clock sorts after the earlier segments of its revision, which have older users.
// It sorts before a segment that is stored while the backup is running.
func TestBackupAmongSegmentsOfOneRevision(t *testing.T) {
	cfg := backup.Config{Dir: "r", FS: engine.NewMem()}
	latest := func() *backup.Plan {
		p, err := catalog(t, cfg).Newest("")
		require.NoError(t, err)
		return p
	}
	addToLine(t, cfg, "x", 5, atSecond(0))
	addSegment(t, cfg, "x", 5, 10, atSecond(300))
	addToLine(t, cfg, "x", 10, atSecond(60))
	require.Empty(t, latest().Segments)

	to := beginIncrement(t, cfg)
	addSegment(t, cfg, "x", 10, 10, atSecond(300).Add(time.Millisecond)) // See ChangesHead.OrderedAfter.
	m := manifestAt(10)
	m.MemberTime = atSecond(61)
	require.NoError(t, to.Finish(t.Context(), m))
	require.NoError(t, to.Close())
	require.Equal(t, m.ID, latest().Backup.ID)
	require.Len(t, latest().Segments, 1)
}
