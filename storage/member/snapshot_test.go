package member_test

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"

	"github.com/pebbledash/pebbledash/pkg/testing/seeds"
	"github.com/pebbledash/pebbledash/storage/alarm"
	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/route"
	"github.com/pebbledash/pebbledash/storage/sim"
	"github.com/pebbledash/pebbledash/storage/snapshot"
)

var snapshotSeed = flag.Uint64("snapshot-seed", 0, "replay the history of this seed; 0 is a new one")

// save writes a snapshot of m to a file, and returns the path.
func save(t *testing.T, m *member.Member) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "snapshot.db")
	var file bytes.Buffer
	length := int64(0)
	require.NoError(t, m.Snapshot(t.Context(), func(size int64) io.Writer {
		length = size
		return &file
	}))
	require.EqualValues(t, length, file.Len())
	require.NoError(t, os.WriteFile(path, file.Bytes(), 0o600))
	return path
}

func restoreConfig(t *testing.T, path string, fs engine.FS, routes *route.Table) member.RestoreConfig {
	t.Helper()
	file, err := snapshot.Open(t.Context(), path, false)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, file.Close()) })
	return member.RestoreConfig{
		File: file, Dir: "data", FS: fs, Name: "a", InitialCluster: "a=http://127.0.0.1:2380",
		PeerURLs: []string{"http://127.0.0.1:2380"}, Routes: routes,
	}
}

// startFromSnapshot restores a file, and starts a member on the result.
func startFromSnapshot(t *testing.T, path string, routes *route.Table) *member.Member {
	t.Helper()
	fs := engine.NewMem()
	_, err := member.Restore(t.Context(), restoreConfig(t, path, fs, routes))
	require.NoError(t, err)
	return start(t, fs, routes)
}

func allChanges(t *testing.T, m *member.Member, to int64) (out []string) {
	t.Helper()
	from := max(m.Compacted(), 1)
	require.NoError(t, m.Changes(t.Context(), []byte{0}, []byte{0}, from, to, func(e *mvccpb.Event) error {
		line, err := proto.MarshalOptions{Deterministic: true}.Marshal(e)
		out = append(out, string(line))
		return err
	}))
	return out
}

// sameStore compares the data of two members.
func sameStore(t *testing.T, want, got *member.Member) {
	t.Helper()
	ctx := t.Context()
	require.Equal(t, want.Revision(), got.Revision())
	require.Equal(t, want.Compacted(), got.Compacted())
	// Compacted versions may stay visible until they are deleted, so wait for the deletion.
	require.NoError(t, want.CompactWait(ctx, want.Compacted()))
	require.NoError(t, got.CompactWait(ctx, got.Compacted()))
	require.Equal(t, allChanges(t, want, want.Revision()), allChanges(t, got, want.Revision()))
	for rev := max(want.Compacted(), 1); rev <= want.Revision(); rev++ {
		all := &evaluate.Range{Key: []byte{0}, End: []byte{0}, Revision: rev}
		a, err := want.Read(ctx, all, false, evaluate.TableVersion{})
		require.NoError(t, err)
		b, err := got.Read(ctx, all, false, evaluate.TableVersion{})
		require.NoError(t, err)
		require.Len(t, b.KVs, len(a.KVs))
		for i := range a.KVs {
			require.True(t, proto.Equal(a.KVs[i], b.KVs[i]), "revision %d", rev)
		}
		if rev == want.Compacted() {
			continue // The hash at the compacted revision is known only to a member that ran the compaction.
		}
		x, err := want.HashKV(ctx, rev)
		require.NoError(t, err)
		y, err := got.HashKV(ctx, rev)
		require.NoError(t, err)
		require.Equal(t, x, y)
	}
	ids, err := want.Leases(ctx)
	require.NoError(t, err)
	others, err := got.Leases(ctx)
	require.NoError(t, err)
	require.ElementsMatch(t, ids, others)
	for _, id := range ids {
		a, err := want.LeaseTimeToLive(ctx, id, true)
		require.NoError(t, err)
		b, err := got.LeaseTimeToLive(ctx, id, true)
		require.NoError(t, err)
		require.Equal(t, a.GrantedTTL, b.GrantedTTL)
		require.Equal(t, a.Keys, b.Keys)
	}
	require.Equal(t, want.Bytes() > 0, got.Bytes() > 0)
}

// fillMember sends random requests to m.
func fillMember(t *testing.T, m *member.Member, seed uint64, steps int) {
	t.Helper()
	model := sim.NewModel()
	gen := sim.NewGenerator(seed)
	gen.Keys = nil
	gen.MaxBigValueBytes = 20_000
	for _, k := range groupKeys {
		gen.Keys = append(gen.Keys, []byte(k), []byte(k+"/2"))
	}
	for range steps {
		op := gen.Next(model)
		if !sim.Writes(op) {
			continue
		}
		if g, ok := op.(*evaluate.LeaseGrant); ok {
			g.TTL = 1000 // No lease expires during the test.
		}
		_, want := model.Do(op)
		_, err := m.Do(t.Context(), op, evaluate.TableVersion{})
		require.Equal(t, want == nil, err == nil, "%v, %v", want, err)
	}
}

// requireUsable checks that a restored clone of the original member accepts further requests.
func requireUsable(t *testing.T, original, clone *member.Member) {
	t.Helper()
	for _, id := range []int64{1 << 40, 1 << 41} {
		do(t, clone, &evaluate.LeaseGrant{ID: id, TTL: 60})
	}
	for j, key := range groupKeys {
		rev := do(t, clone, &evaluate.Put{Key: []byte(key), Lease: 1 << (40 + j%2)}).Revision
		require.Equal(t, original.Revision()+int64(j)+1, rev)
	}
	ids, err := original.Leases(t.Context())
	require.NoError(t, err)
	for _, id := range ids {
		info, err := clone.LeaseTimeToLive(t.Context(), id, true)
		require.NoError(t, err)
		do(t, clone, &evaluate.LeaseRevoke{ID: id})
		for _, key := range info.Keys {
			got, err := clone.Read(t.Context(), &evaluate.Range{Key: key}, false, evaluate.TableVersion{})
			require.NoError(t, err)
			require.Empty(t, got.KVs, "%s was not deleted with its lease", key)
		}
	}
	do(t, clone, &evaluate.Compact{Revision: clone.Revision()})
	require.NoError(t, clone.CompactWait(t.Context(), clone.Revision()))
}

// TestSnapshot saves and restores the state, with the same routes and with different ones.
func TestSnapshot(t *testing.T) {
	seed := *snapshotSeed
	if seed == 0 {
		seed = seeds.First()
	}
	t.Logf("go test ./storage/member -run TestSnapshot$ -snapshot-seed=%d", seed)
	runWithBothRouteTables(t, func(t *testing.T, routes *route.Table) {
		t.Helper()
		for i := range uint64(scaleForShort(5)) {
			m := start(t, engine.NewMem(), routes)
			fillMember(t, m, seed+i, 300)
			path := save(t, m)
			runWithBothRouteTables(t, func(t *testing.T, routes *route.Table) {
				t.Helper()
				again := startFromSnapshot(t, path, routes)
				sameStore(t, m, again)
				requireUsable(t, m, again)
				sameStore(t, again, startFromSnapshot(t, save(t, again), nil))
				require.NoError(t, again.Close())
			})
			require.NoError(t, m.Close())
		}
	})
}

// TestSnapshotAlarms: a restore keeps the alarms, except those that v0.4.0 stored for group quotas.
func TestSnapshotAlarms(t *testing.T) {
	m := start(t, engine.NewMem(), nil)
	_, err := m.WriteRecords(t.Context(), alarm.Table, 0, []mvcc.RecordWrite{
		{Key: "NOSPACE/ab", Value: []byte{}}, {Key: "NOSPACE/ab/events", Value: []byte{}}, {Key: "CORRUPT/1", Value: []byte{}},
	})
	require.NoError(t, err)
	again := startFromSnapshot(t, save(t, m), nil)
	version, rows, err := again.LinearizableRecords(t.Context(), alarm.Table)
	require.NoError(t, err)
	require.EqualValues(t, 1, version)
	require.Equal(t, map[string][]byte{"NOSPACE/ab": {}, "CORRUPT/1": {}}, rows)
	require.NoError(t, again.Close())
	require.NoError(t, m.Close())
}

func TestSnapshotEmpty(t *testing.T) {
	m := start(t, engine.NewMem(), nil)
	again := startFromSnapshot(t, save(t, m), nil)
	sameStore(t, m, again)
	require.EqualValues(t, 2, do(t, again, &evaluate.Put{Key: []byte("k")}).Revision)
	require.NoError(t, again.Close())
	require.NoError(t, m.Close())
}

// TestSnapshotBump checks that a restore with a bump raises the revision, and compacts all earlier revisions.
func TestSnapshotBump(t *testing.T) {
	runWithBothRouteTables(t, func(t *testing.T, routes *route.Table) {
		t.Helper()
		m := start(t, engine.NewMem(), routes)
		for _, key := range groupKeys {
			do(t, m, &evaluate.Put{Key: []byte(key), Value: []byte("1")})
			do(t, m, &evaluate.Put{Key: []byte(key), Value: []byte("2")})
		}
		do(t, m, &evaluate.DeleteRange{Key: []byte(groupKeys[0])})
		fs := engine.NewMem()
		cfg := restoreConfig(t, save(t, m), fs, routes)
		cfg.BumpRevision = 1000
		res, err := member.Restore(t.Context(), cfg)
		require.NoError(t, err)
		require.Equal(t, m.Revision()+1000, res.Revision)
		again := start(t, fs, routes)
		require.Equal(t, res.Revision, again.Revision())
		require.Equal(t, res.Revision, again.Compacted())
		require.NoError(t, again.CompactWait(t.Context(), again.Compacted()))
		got, err := again.Read(t.Context(), &evaluate.Range{Key: []byte{0}, End: []byte{0}}, false, evaluate.TableVersion{})
		require.NoError(t, err)
		require.Len(t, got.KVs, len(groupKeys)-1)
		// The restore above has bumped the revision past that of every key. The bump must survive another snapshot and
		// restore.
		file := save(t, again)
		status, err := snapshot.ReadStatus(t.Context(), file)
		require.NoError(t, err)
		require.Equal(t, res.Revision, status.Revision, "etcdutl would bump from an older revision")
		third := startFromSnapshot(t, file, routes)
		sameStore(t, again, third)
		require.Equal(t, res.Revision+1, do(t, third, &evaluate.Put{Key: []byte("k")}).Revision)
		for _, m := range []*member.Member{m, again, third} {
			require.NoError(t, m.Close())
		}
	})
}

// scaleForShort returns the number of random histories to test: n, or a fifth of that with -short.
func scaleForShort(n int) int {
	if testing.Short() {
		return n / 5
	}
	return n
}

// checkCopiesDuringWrites copies a member repeatedly, during concurrent writes, compactions and lease revocations. Each
// copy must match the original at the copy's revision.
func checkCopiesDuringWrites(t *testing.T, copied func(*member.Member) *member.Member) {
	t.Helper()
	routes, err := route.Parse(route.DefaultResourceGroups, "/registry")
	require.NoError(t, err)
	m := start(t, engine.NewMem(), routes)
	ctx, stop := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- churn(ctx, m) }()
	copies := scaleForShort(20)
	compared := 0
	// Compare each copy with the member's state at the copy's revision. If the member has already compacted that
	// revision, skip the comparison. The loop makes extra copies if too many comparisons were skipped.
	for n := 0; n < copies || m.Compacted() == 0 || (compared <= copies/2 && n < 10*copies); n++ {
		again := copied(m)
		got, err := again.Read(t.Context(), &evaluate.Range{Key: []byte{0}, End: []byte{0}}, false, evaluate.TableVersion{})
		require.NoError(t, err)
		had, err := m.Read(t.Context(), &evaluate.Range{Key: []byte{0}, End: []byte{0}, Revision: again.Revision()}, false, evaluate.TableVersion{})
		if !errors.Is(err, mvcc.ErrCompacted) {
			require.NoError(t, err)
			require.Len(t, got.KVs, len(had.KVs))
			for i := range had.KVs {
				require.True(t, proto.Equal(had.KVs[i], got.KVs[i]), "got %v, want %v", got.KVs[i], had.KVs[i])
			}
			compared++
		}
		// The copy must contain the lease of each of its keys.
		for _, kv := range got.KVs {
			info, err := again.LeaseTimeToLive(t.Context(), kv.Lease, true)
			require.NoError(t, err, "key %s", kv.Key)
			require.Contains(t, info.Keys, kv.Key)
		}
		require.NoError(t, again.Close())
	}
	stop()
	require.NoError(t, <-done)
	require.Greater(t, compared, copies/2, "compactions have overtaken the copies")
	require.Positive(t, m.Compacted())
	require.NoError(t, m.Close())
}

// churn grants leases, attaches keys to them and revokes them, until ctx is done.
func churn(ctx context.Context, m *member.Member) error {
	all := context.WithoutCancel(ctx)
	for i := int64(1); ctx.Err() == nil; i++ {
		if _, err := m.Do(all, &evaluate.LeaseGrant{ID: i, TTL: 1000}, evaluate.TableVersion{}); err != nil {
			return err
		}
		for _, key := range groupKeys {
			_, err := m.Do(all, &evaluate.Put{Key: fmt.Appendf(nil, "%s/%d", key, i%3), Value: make([]byte, 3000), Lease: i}, evaluate.TableVersion{})
			if err != nil {
				return err
			}
		}
		if _, err := m.Do(all, &evaluate.LeaseRevoke{ID: i}, evaluate.TableVersion{}); err != nil {
			return err
		}
		// Compact at a revision far behind the current one, so that the revision of a concurrent snapshot stays
		// readable.
		if rev := m.Revision() - 3000; i%10 == 0 && rev > 0 {
			if _, err := m.Do(all, &evaluate.Compact{Revision: rev}, evaluate.TableVersion{}); err != nil {
				return err
			}
		}
	}
	return nil
}

func TestSnapshotDuringWrites(t *testing.T) {
	checkCopiesDuringWrites(t, func(m *member.Member) *member.Member {
		routes, err := route.Parse(route.DefaultResourceGroups, "/registry")
		require.NoError(t, err)
		return startFromSnapshot(t, save(t, m), routes)
	})
}

// TestCloseDuringSnapshotRead closes the member while a snapshot is being read.
func TestCloseDuringSnapshotRead(t *testing.T) {
	m := start(t, engine.NewMem(), nil)
	for i := range 5000 { // Write more keys than a snapshot reads ahead (about 3,000).
		do(t, m, &evaluate.Put{Key: fmt.Appendf(nil, "%d", i), Value: make([]byte, 1000)})
	}
	r, w := io.Pipe()
	failed := make(chan error, 1)
	go func() {
		err := m.Snapshot(t.Context(), func(int64) io.Writer { return w })
		_ = w.CloseWithError(err)
		failed <- err
	}()
	_, err := io.ReadFull(r, make([]byte, 10_000))
	require.NoError(t, err)
	closed := make(chan error, 1)
	go func() { closed <- m.Close() }()
	for !errors.Is(err, group.ErrStopped) { // Once reads fail, m.Close has cancelled the snapshot.
		_, err = m.Previous([]byte("k"), 2)
	}
	_, err = io.Copy(io.Discard, r)
	require.ErrorIs(t, err, group.ErrStopped)
	require.ErrorIs(t, <-failed, group.ErrStopped)
	require.NoError(t, <-closed)
	require.ErrorIs(t, m.Snapshot(t.Context(), nil), group.ErrStopped)
}

// TestRestoreRefuses: a failed restore leaves nothing behind.
func TestRestoreRefuses(t *testing.T) {
	m := start(t, engine.NewMem(), nil)
	for i := range 100 {
		do(t, m, &evaluate.Put{Key: fmt.Appendf(nil, "%d", i), Value: make([]byte, 1000)})
	}
	path := save(t, m)
	require.NoError(t, m.Close())
	whole, err := os.ReadFile(path)
	require.NoError(t, err)

	file := func(content []byte) string {
		path := filepath.Join(t.TempDir(), "file")
		require.NoError(t, os.WriteFile(path, content, 0o600))
		return path
	}
	flipped := bytes.Clone(whole)
	flipped[20_000] ^= 1
	for _, c := range []struct {
		name, path string
		skip       bool
		want       string
	}{
		{"no file", filepath.Join(t.TempDir(), "none"), false, "no such file"},
		{"a folder", t.TempDir(), false, "empty, or not a regular file"},
		{"empty", file(nil), false, "empty, or not a regular file"},
		{"one bit", file(flipped), false, "got hash"},
		{"cut short", file(whole[:len(whole)-4096]), false, "got hash"},
		{"no hash", file(whole[:len(whole)-sha256.Size]), false, "--skip-hash-check"},
		{"cut short, unhashed", file(whole[:len(whole)-sha256.Size-8192]), true, "cut short"},
		{"text", file(bytes.Repeat([]byte("text"), 10_000)), true, "no valid meta page"},
	} {
		_, err := snapshot.Open(t.Context(), c.path, c.skip)
		require.ErrorContains(t, err, c.want, c.name)
	}
	f, err := snapshot.Open(t.Context(), file(whole[:len(whole)-sha256.Size]), true)
	require.NoError(t, err)
	require.NoError(t, f.Close())

	fs := engine.NewMem()
	cfg := restoreConfig(t, path, fs, nil)
	cfg.Dir = "a/b/data"
	cfg.Name = "b"
	_, err = member.Restore(t.Context(), cfg)
	require.ErrorContains(t, err, `couldn't find local name "b"`)
	cfg.Name = "a"
	cfg.PeerURLs = []string{"http://127.0.0.1:1"}
	_, err = member.Restore(t.Context(), cfg)
	require.ErrorContains(t, err, "initial-advertise-peer-urls")
	cfg.PeerURLs = []string{"http://127.0.0.1:2380"}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	_, err = member.Restore(ctx, cfg)
	require.NoError(t, err, "a small restore finishes before it checks the context")
	_, err = member.Restore(t.Context(), cfg)
	require.ErrorContains(t, err, "is not empty")
	require.NoError(t, fs.RemoveAll("a"))

	// Make the disk fail at each write in turn.
	full := &os.PathError{Op: "write", Path: "file", Err: syscall.ENOSPC}
	const other = 5 // In this attempt, another process creates a directory next to the data directory.
	for at := int64(1); ; at++ {
		var n atomic.Int64
		var over atomic.Bool
		cfg.FS = engine.WrapFaulty(fs, errorfs.InjectorFunc(func(op errorfs.Op) error {
			switch {
			case op.Kind.ReadOrWrite() != errorfs.OpIsWrite || op.Kind == errorfs.OpRemoveAll || op.Kind == errorfs.OpRemove:
				return nil
			case over.Load():
				select {} // Block, or the failed database would retry for ever.
			case n.Add(1) >= at:
				if at == other {
					_ = fs.MkdirAll(fmt.Sprintf("f%d/other", at), 0o700)
				}
				return full
			}
			return nil
		}))
		// A failed attempt keeps its directory locked, so each attempt uses a new directory.
		cfg.Dir = fmt.Sprintf("f%d/data", at)
		_, err := member.Restore(t.Context(), cfg)
		over.Store(true)
		if err == nil {
			require.Greater(t, at, int64(10))
			break
		}
		if at == other {
			_, err := fs.Stat(fmt.Sprintf("f%d/other", at))
			require.NoError(t, err, "the restore removed another process's directory")
			require.NoError(t, fs.Remove(fmt.Sprintf("f%d/other", at)))
			_, err = fs.Stat(cfg.Dir)
			require.ErrorIs(t, err, os.ErrNotExist)
			continue
		}
		_, left := fs.Stat(fmt.Sprintf("f%d", at))
		require.ErrorIs(t, left, os.ErrNotExist, "failure %d: %v", at, err)
	}
}

// A restore must not clean up a directory that another restore has filled meanwhile.
func TestRestoreLosesARace(t *testing.T) {
	m := start(t, engine.NewMem(), nil)
	defer m.Close()
	fs := engine.NewMem()
	lists := 0
	cfg := restoreConfig(t, save(t, m), fs, nil)
	theirs := fs.PathJoin(cfg.Dir, "state", "theirs")
	cfg.FS = engine.WrapFaulty(fs, errorfs.InjectorFunc(func(op errorfs.Op) error {
		if op.Kind == errorfs.OpList && op.Path == cfg.Dir {
			if lists++; lists == 2 {
				return fs.MkdirAll(theirs, 0o700)
			}
		}
		return nil
	}))
	_, err := member.Restore(t.Context(), cfg)
	require.ErrorContains(t, err, "contains data")
	_, err = fs.Stat(theirs)
	require.NoError(t, err)
}
