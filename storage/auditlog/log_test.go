package auditlog

import (
	"context"
	"crypto/rand"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/route"
)

const (
	pod    = "/registry/pods/shop/web"
	secret = "/registry/secrets/shop/password"
)

// testConfig returns a Config that keeps pod requests for a day and secret requests for an hour. It does not
// keep event requests.
func testConfig() (Config, *clock.Manual) {
	now := clock.NewManual(time.Date(2026, 1, 1, 12, 0, 0, 0, time.UTC))
	return Config{
		Dir: "audit", FS: engine.NewMem(), Planes: route.NewPlanes("/registry"), OutboxRetention: time.Hour, MaxBytes: 1 << 30,
		Horizon: func(key []byte) time.Time {
			retentions := map[string]time.Duration{"pods": 24 * time.Hour, "secrets": time.Hour, "events": -time.Hour}
			return now.Now().Add(-retentions[strings.Split(string(key), "/")[2]])
		},
		Peers: func() []uint64 { return nil }, Metrics: NewMetrics(nil), Clock: now, Logger: slog.New(slog.DiscardHandler),
	}, now
}

// openIdle opens a log without its goroutines, so that the test can run their steps itself.
func openIdle(t *testing.T, cfg Config) *Log {
	t.Helper()
	l, err := open(cfg)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, l.Close()) })
	return l
}

func request(key, user string, start time.Time, duration time.Duration) *Request {
	return &Request{Key: key, Verb: Update, User: user, Start: start.UnixMilli(), End: start.Add(duration).UnixMilli()}
}

// usersAt returns the users who had a request for key in progress during the second after the given time.
func usersAt(t *testing.T, l *Log, key string, at time.Time) (users []string) {
	t.Helper()
	found, err := l.Find(key, at, at.Add(time.Second))
	require.NoError(t, err)
	for _, r := range found {
		users = append(users, r.User)
	}
	return users
}

func TestFind(t *testing.T) {
	cfg, now := testConfig()
	l, err := Open(cfg)
	require.NoError(t, err)
	// The log groups requests by minute. Start just before a full minute, so that Find must search two minutes.
	at := now.Now().Add(-10*time.Minute - 500*time.Millisecond)
	for range 2 {
		l.Add(request(pod, "earlier", at.Add(-time.Second), 999*time.Millisecond))
		l.Add(request(pod, "first", at.Add(-time.Second), time.Second))
		l.Add(request(pod, "last", at.Add(time.Second), 2*time.Second))
		l.Add(request(pod, "later", at.Add(1001*time.Millisecond), 0))
		l.Add(request(pod, "slow", at.Add(-time.Second), 90*time.Second))
		l.Add(request(pod+"2", "other", at, 0))
		l.Add(request("/registry/pods/shop/", "collection", at, 0))
		l.Add(request("/registry/events/shop/e", "event", at, 0))
	}
	require.NoError(t, l.Close())
	_, err = l.Find(pod, at, at)
	require.ErrorIs(t, err, errClosed)
	require.InDelta(t, 14, testutil.ToFloat64(cfg.Metrics.stored), 0)

	l = openIdle(t, cfg)
	require.Equal(t, []string{"first", "last", "slow"}, usersAt(t, l, pod, at))
	require.Equal(t, []string{"collection"}, usersAt(t, l, "/registry/pods/shop/", at))

	for i := range maxFound {
		l.Add(request(pod, fmt.Sprint(i), at.Add(time.Minute), 3*time.Second))
	}
	l.writeQueue()
	require.Len(t, usersAt(t, l, pod, at), 3, "slow requests that begin later do not count")

	for i := range maxFound {
		l.Add(request(pod, fmt.Sprint(i), at, 0))
	}
	l.writeQueue()
	_, err = l.Find(pod, at, at)
	require.ErrorIs(t, err, ErrTooManyEvents)
}

func TestRequestsExpireWithTheHistory(t *testing.T) {
	cfg, now := testConfig()
	l := openIdle(t, cfg)
	at := now.Now()
	l.Add(request(pod, "alice", at, 0))
	l.Add(request(secret, "bob", at, 0))
	l.writeQueue()
	now.Advance(time.Hour)
	l.tryTrim(t.Context())
	require.Equal(t, []string{"bob"}, usersAt(t, l, secret, at))

	now.Advance(time.Minute)
	require.Empty(t, usersAt(t, l, secret, at))
	l.tryTrim(t.Context())
	require.Equal(t, []string{"alice"}, usersAt(t, l, pod, at))
	it, err := l.db.NewIter(nil)
	require.NoError(t, err)
	for ok := it.First(); ok; ok = it.Next() {
		require.NotContains(t, string(it.Value()), "bob", "%q", it.Key())
	}
	require.NoError(t, it.Close())
}

func TestAuditLogIsCompressed(t *testing.T) {
	cfg, now := testConfig()
	l := openIdle(t, cfg)
	const (
		requests  = 1000
		nameBytes = 100
	)
	for i := range requests {
		l.Add(request(fmt.Sprint(pod, i), strings.Repeat("u", nameBytes), now.Now(), 0))
	}
	l.writeQueue()
	require.NoError(t, l.trim(t.Context()))
	require.Len(t, usersAt(t, l, pod+"0", now.Now()), 1)
	require.Less(t, testutil.ToFloat64(cfg.Metrics.diskBytes), float64(requests*nameBytes))
}

func TestAuditLogIsBounded(t *testing.T) {
	cfg, now := testConfig()
	cfg.MaxBytes = 1 << 20
	l := openIdle(t, cfg)
	first := now.Now()
	var name string
	for range 100 {
		now.Advance(time.Minute)
		for i := range 20 {
			// Random names do not compress.
			for name = ""; len(name) < 2000; {
				name += rand.Text()
			}
			l.Add(request(fmt.Sprint(pod, i), name, now.Now(), 0))
		}
		l.writeQueue()
		l.maybeTrim(t.Context())
		require.LessOrEqual(t, testutil.ToFloat64(cfg.Metrics.diskBytes), float64(cfg.MaxBytes))
	}
	require.Empty(t, usersAt(t, l, pod+"0", first.Add(80*time.Minute)), "20 minutes are more than the limit")
	require.Len(t, usersAt(t, l, pod+"0", now.Now().Add(-3*time.Minute)), 1)

	// Add does not block even if nothing drains the queue.
	for range maxQueuedBytes/len(name) + 1 {
		l.Add(request(pod, name, now.Now(), 0))
	}
	require.LessOrEqual(t, l.queuedBytes, maxQueuedBytes)
	require.Positive(t, testutil.ToFloat64(cfg.Metrics.dropped))
}

// Either Alice or Bob could have made a change, but Alice's request has been deleted from the log. Find must return
// nothing, so that Bob is not wrongly named as the author.
func TestFindWithDeletedCandidate(t *testing.T) {
	cfg, now := testConfig()
	l, err := open(cfg)
	require.NoError(t, err)
	at := now.Now().Add(-100 * time.Millisecond)
	l.Add(request(pod, "alice", at, 0))
	l.Add(request(pod, "bob", now.Now(), 0))
	l.writeQueue()
	require.NoError(t, l.deleteBefore(t.Context(), minuteOf(now.Now().UnixMilli())))
	require.Empty(t, usersAt(t, l, pod, at))
	require.NoError(t, l.Close())

	l = openIdle(t, cfg)
	require.Empty(t, usersAt(t, l, pod, at))
	require.Equal(t, []string{"bob"}, usersAt(t, l, pod, now.Now()))
}

func TestFollow(t *testing.T) {
	cfg, now := testConfig()
	origin := openIdle(t, cfg)
	cfg.FS = engine.NewMem()
	cfg.Metrics = NewMetrics(nil)
	cfg.Fetch = func(_ context.Context, _ uint64, cursor []byte) ([]byte, error) { return origin.Outbox(cursor) }
	const requests = 600 // enough to need several calls of Outbox
	for i := range requests {
		origin.Add(request(fmt.Sprint(pod, i), strings.Repeat("u", 2000), now.Now(), 0))
	}
	origin.writeQueue()
	l, err := open(cfg)
	require.NoError(t, err)
	require.NoError(t, l.follow(t.Context(), 1))
	require.Len(t, usersAt(t, l, fmt.Sprint(pod, requests-1), now.Now()), 1)
	require.NoError(t, l.Close())

	// After a restart, the log copies only the requests that it has missed.
	origin.Add(request(pod, "alice", now.Now(), 0))
	origin.writeQueue()
	l = openIdle(t, cfg)
	require.NoError(t, l.follow(t.Context(), 1))
	require.Equal(t, []string{"alice"}, usersAt(t, l, pod, now.Now()))
	require.InDelta(t, requests+1, testutil.ToFloat64(cfg.Metrics.stored), 0)
	answer, err := l.Outbox(make([]byte, cursorLen))
	require.NoError(t, err)
	require.Len(t, answer, cursorLen, "copies are not passed on")
}

func TestFailedDisk(t *testing.T) {
	cfg, now := testConfig()
	var failing atomic.Bool
	cfg.FS = engine.WrapFaulty(cfg.FS, errorfs.InjectorFunc(func(op errorfs.Op) error {
		if failing.Load() && op.Kind.ReadOrWrite() == errorfs.OpIsWrite {
			return errorfs.ErrInjected
		}
		return nil
	}))
	l := openIdle(t, cfg)
	failing.Store(true)
	for range 2 {
		l.Add(request(pod, "alice", now.Now(), 0))
		l.writeQueue()
	}
	require.InDelta(t, 2, testutil.ToFloat64(cfg.Metrics.dropped), 0)
	_, err := l.Find(pod, now.Now(), now.Now())
	require.Error(t, err)
}

func TestDamagedLogIsReplaced(t *testing.T) { checkReplaced(t, os.Remove) }

func TestTruncatedTable(t *testing.T) {
	checkReplaced(t, func(path string) error { return os.Truncate(path, 10) })
}

func TestCorruptBlock(t *testing.T) {
	checkReplaced(t, func(path string) error {
		table, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		table[0] ^= 0xff
		return os.WriteFile(path, table, 0o600)
	})
}

// checkReplaced damages an .sst file of an audit log, and checks that reopening yields a new, empty log.
func checkReplaced(t *testing.T, damage func(path string) error) {
	t.Helper()
	cfg, now := testConfig()
	cfg.Dir = t.TempDir()
	cfg.FS = engine.OSFS()
	l, err := open(cfg)
	require.NoError(t, err)
	l.Add(request(pod, "alice", now.Now(), 0))
	l.writeQueue()
	l.tryTrim(t.Context()) // Trimming flushes the memtable to an .sst file.
	require.NoError(t, l.Close())
	tables, err := filepath.Glob(filepath.Join(cfg.Dir, "*.sst"))
	require.NoError(t, err)
	require.NotEmpty(t, tables)
	require.NoError(t, damage(tables[0]))

	l, err = Open(cfg)
	require.NoError(t, err)
	require.Empty(t, usersAt(t, l, pod, now.Now()))
	require.NoError(t, l.Close())
	require.DirExists(t, cfg.Dir+DamagedSuffix)
}

func FuzzDecodeAnswer(f *testing.F) {
	f.Add([]byte("12345678" + `{"key":"/registry/pods/a/b","end":1767268800000}` + "\n"))
	cfg, _ := testConfig()
	cfg.Horizon = func([]byte) time.Time { return time.Time{} }
	f.Fuzz(func(t *testing.T, answer []byte) {
		rows, _ := (&Log{cfg: cfg}).decodeAnswer(answer)
		for _, r := range rows {
			require.EqualValues(t, tableRequests, r.key[0])
		}
	})
}

// The outbox is normally trimmed by age. If its entries are dated in the future, it must be trimmed by count.
func TestOutboxAfterClockWasAhead(t *testing.T) {
	cfg, now := testConfig()
	l := openIdle(t, cfg)
	l.sequence = uint64(now.Now().AddDate(1, 0, 0).UnixNano())
	for range 2 * entriesKeptAfterClockStep {
		l.Add(request(pod, "alice", now.Now(), 0))
		l.writeQueue()
	}
	require.NoError(t, l.trim(t.Context()))
	it, err := l.db.NewIter(tableBounds(tableOutbox))
	require.NoError(t, err)
	entries := 0
	for ok := it.First(); ok; ok = it.Next() {
		entries++
	}
	require.NoError(t, it.Close())
	require.Equal(t, entriesKeptAfterClockStep, entries)
	require.Equal(t, []string{"alice"}, usersAt(t, l, pod, now.Now()))
}

// A member whose clock was a year ahead restarts with an empty outbox. The others must copy its new requests, once.
func TestFollowAfterClockWasAhead(t *testing.T) {
	cfg, now := testConfig()
	var origin *Log
	cfg.Fetch = func(_ context.Context, _ uint64, cursor []byte) ([]byte, error) { return origin.Outbox(cursor) }
	l := openIdle(t, cfg)
	for _, at := range []time.Time{now.Now().AddDate(1, 0, 0), now.Now()} {
		cfg.FS = engine.NewMem()
		cfg.Metrics = NewMetrics(nil)
		cfg.Clock = clock.NewManual(at)
		origin = openIdle(t, cfg)
		origin.Add(request(pod, "alice", at, 0))
		origin.writeQueue()
		require.NoError(t, l.follow(t.Context(), 1))
		require.Equal(t, []string{"alice"}, usersAt(t, l, pod, at))
	}
	require.InDelta(t, 2, testutil.ToFloat64(l.cfg.Metrics.stored), 0)
}

// TestTransientDamage checks that Open keeps a log that looks damaged only once.
func TestTransientDamage(t *testing.T) {
	cfg, now := testConfig()
	l, err := open(cfg)
	require.NoError(t, err)
	l.Add(request(pod, "alice", now.Now(), 0))
	l.writeQueue()
	require.NoError(t, l.Close())
	var failed atomic.Bool
	cfg.FS = engine.WrapFaulty(cfg.FS, errorfs.InjectorFunc(func(op errorfs.Op) error {
		if op.Kind == errorfs.OpOpen && strings.Contains(op.Path, "MANIFEST") && !failed.Swap(true) {
			return os.ErrNotExist
		}
		return nil
	}))
	l, err = Open(cfg)
	require.NoError(t, err)
	require.True(t, failed.Load())
	require.Equal(t, []string{"alice"}, usersAt(t, l, pod, now.Now()))
	require.NoError(t, l.Close())
}

// smallDisk is a file system with a fixed number of free bytes.
type smallDisk struct {
	engine.FS
	left atomic.Uint64
}

func (d *smallDisk) GetDiskUsage(string) (vfs.DiskUsage, error) {
	return vfs.DiskUsage{AvailBytes: d.left.Load(), TotalBytes: 1 << 40}, nil
}

func TestLackOfSpace(t *testing.T) {
	cfg, now := testConfig()
	disk := &smallDisk{FS: cfg.FS}
	cfg.FS = disk
	l := openIdle(t, cfg)
	add := func(user string, left uint64) {
		disk.left.Store(left)
		l.Add(request(pod, user, now.Now(), 0))
		l.writeQueue()
		l.tryTrim(t.Context())
	}
	add("before", 1<<30)
	add("short", 400<<20)
	l.usedSpareBytes.Store(spareBytes)
	add("long", 400<<20)
	add("after", 1<<30)
	add("again", 400<<20)
	add("full", 70<<20)
	require.ElementsMatch(t, []string{"before", "short", "after", "again"}, usersAt(t, l, pod, now.Now()))
	require.InDelta(t, 2, testutil.ToFloat64(cfg.Metrics.dropped), 0)
}
