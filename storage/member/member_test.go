package member_test

import (
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/route"
)

// start opens a single member on fs. Each optional function can modify its Config.
func start(t *testing.T, fs engine.FS, routes *route.Table, more ...func(*member.Config)) *member.Member {
	t.Helper()
	cfg := member.Config{
		Dir: "data", FS: fs, Name: "a", InitialCluster: "a=http://127.0.0.1:2380", Routes: routes,
		PeerURLs:   []string{"http://127.0.0.1:2380"},
		CacheBytes: 1 << 20, MemTableBytes: 1 << 20,
		Logger: slog.New(slog.NewTextHandler(t.Output(), &slog.HandlerOptions{Level: slog.LevelWarn})),
	}
	for _, change := range more {
		change(&cfg)
	}
	m, err := member.Open(t.Context(), cfg)
	require.NoError(t, err)
	<-m.Ready()
	return m
}

// runWithBothRouteTables runs a test once with core as the only group, and once with the default groups.
func runWithBothRouteTables(t *testing.T, test func(t *testing.T, routes *route.Table)) {
	t.Helper()
	t.Run("core", func(t *testing.T) { test(t, nil) })
	t.Run("groups", func(t *testing.T) {
		routes, err := route.Parse(route.DefaultResourceGroups, "/registry")
		require.NoError(t, err)
		require.Len(t, routes.Groups(), 4)
		test(t, routes)
	})
}

func do(t *testing.T, m *member.Member, op evaluate.Op) evaluate.Result {
	t.Helper()
	res, err := m.Do(t.Context(), op, evaluate.TableVersion{})
	require.NoError(t, err)
	return res
}

// TestLeaseBetweenSequencers: a lease request that arrives just after the end of an epoch waits for the next epoch.
func TestLeaseBetweenSequencers(t *testing.T) {
	m := start(t, engine.NewMem(), nil)
	defer func() { require.NoError(t, m.Close()) }()
	do(t, m, &evaluate.LeaseGrant{ID: 7, TTL: 60})
	for name, ask := range map[string]func(context.Context) error{
		"renew":        func(ctx context.Context) error { _, err := m.LeaseRenew(ctx, 7); return err },
		"time to live": func(ctx context.Context) error { _, err := m.LeaseTimeToLive(ctx, 7, false); return err },
	} {
		m.SetLeaseExpiry(false)
		ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
		require.ErrorIs(t, ask(ctx), context.DeadlineExceeded, name)
		cancel()
		m.SetLeaseExpiry(true)
		require.NoError(t, ask(t.Context()), name)
	}
}

func TestRestartKeepsEverything(t *testing.T) { runWithBothRouteTables(t, testRestartKeepsEverything) }

func testRestartKeepsEverything(t *testing.T, routes *route.Table) {
	t.Helper()
	fs := engine.NewMem()
	m := start(t, fs, routes)
	require.EqualValues(t, 1, m.Revision())
	// The keys lie on both sides of the boundaries between groups.
	prefixes := []string{"/registry/events/", "/registry/leases/", "/registry/pods/", "k", "/registry/pods0"}
	for i := range 100 {
		res := do(t, m, &evaluate.Put{Key: fmt.Appendf(nil, "%s%02d", prefixes[i%5], i%10), Value: fmt.Append(nil, i)})
		require.EqualValues(t, i+2, res.Revision)
	}
	res := do(t, m, &evaluate.DeleteRange{Key: []byte("/registry/leases/06"), End: []byte("/registry/pods/03")})
	require.EqualValues(t, 2, res.Deleted)
	require.EqualValues(t, 102, res.Revision)
	do(t, m, &evaluate.LeaseGrant{ID: 7, TTL: 60})
	do(t, m, &evaluate.Put{Key: []byte("/registry/events/leased"), Value: []byte("x"), Lease: 7})
	do(t, m, &evaluate.Compact{Revision: 50})
	hash, err := m.HashKV(t.Context(), 0)
	require.NoError(t, err)
	require.NoError(t, m.Close())

	m = start(t, fs, routes)
	require.EqualValues(t, 103, m.Revision())
	require.EqualValues(t, 50, m.Compacted())
	again, err := m.HashKV(t.Context(), 0)
	require.NoError(t, err)
	require.Equal(t, hash, again)
	got, err := m.Read(t.Context(), &evaluate.Range{Key: []byte("/registry/"), End: []byte("l")}, false, evaluate.TableVersion{})
	require.NoError(t, err)
	require.Len(t, got.KVs, 9)
	require.EqualValues(t, 9, got.Count)
	info, err := m.LeaseTimeToLive(t.Context(), 7, true)
	require.NoError(t, err)
	require.Equal(t, [][]byte{[]byte("/registry/events/leased")}, info.Keys)
	_, err = m.Read(t.Context(), &evaluate.Range{Key: []byte("k"), Revision: 49}, false, evaluate.TableVersion{})
	require.ErrorIs(t, err, mvcc.ErrCompacted)

	// Revoking the lease deletes its key, which takes one revision.
	require.EqualValues(t, 104, do(t, m, &evaluate.LeaseRevoke{ID: 7}).Revision)
	var types []mvccpb.Event_EventType
	require.NoError(t, m.Changes(t.Context(), []byte("/registry/events/leased"), nil, 50, m.Revision(), func(e *mvccpb.Event) error {
		types = append(types, e.Type)
		return nil
	}))
	require.Equal(t, []mvccpb.Event_EventType{mvccpb.Event_PUT, mvccpb.Event_DELETE}, types)
	require.NoError(t, m.Close())
}

// TestPowerLostInTheFirstStart cuts the power at every write of the first start, before and while the logs
// are bootstrapped. The next start succeeds.
func TestPowerLostInTheFirstStart(t *testing.T) {
	runWithBothRouteTables(t, func(t *testing.T, routes *route.Table) {
		t.Helper()
		mem := engine.NewCrashableMem()
		rng := rand.New(rand.NewPCG(1, 0))
		left := map[string]*engine.MemFS{} // the disk after each simulated power cut, keyed by a description
		var mu sync.Mutex                  // guards left and the variables below
		writes := 0
		created := ""
		m := start(t, engine.WrapFaulty(mem, errorfs.InjectorFunc(func(op errorfs.Op) error {
			if op.Kind.ReadOrWrite() != errorfs.OpIsWrite {
				return nil
			}
			mu.Lock()
			defer mu.Unlock()
			writes++
			if created != "" {
				if lost := crashKeepingOnly(mem, created); lost != nil {
					left[fmt.Sprintf("write %d, with %s alone of all unsynced names", writes, created)] = lost
				}
				created = ""
			}
			if op.Kind == errorfs.OpCreate {
				created = op.Path
			}
			// Zeroing a log file takes many writes, so crash only at some of them.
			if op.Kind != errorfs.OpFileWriteAt || writes%30 == 0 {
				percent := 50 * (len(left) % 3)
				left[fmt.Sprintf("write %d, with %d %% of the unsynced data", writes, percent)] = mem.CrashClone(engine.CrashCloneCfg{UnsyncedDataPercent: percent, RNG: rng})
			}
			return nil
		})), routes)
		id := m.Status().MemberID
		require.NoError(t, m.Close())
		require.Greater(t, len(left), 50)
		for at, fs := range left {
			t.Run(at, func(t *testing.T) {
				m := start(t, fs, routes)
				require.Equal(t, id, m.Status().MemberID)
				require.EqualValues(t, 1, m.Revision())
				require.Len(t, m.Members(), 1)
				for i, key := range groupKeys {
					require.EqualValues(t, i+2, do(t, m, &evaluate.Put{Key: []byte(key)}).Revision)
				}
				require.NoError(t, m.Close())
			})
		}
	})
}

// crashKeepingOnly simulates a power loss on a file system that persists directory entries out of order. It returns a
// copy of mem in which the file called name is the only unsynced entry to survive. It returns nil if that file
// is already durable, or if its directory is not durable.
func crashKeepingOnly(mem *engine.MemFS, name string) *engine.MemFS {
	left := mem.CrashClone(engine.CrashCloneCfg{})
	if _, err := left.Stat(name); err == nil {
		return nil
	}
	f, err := left.Create(name, "unspecified")
	if err != nil || f.Close() != nil {
		return nil
	}
	return left
}
