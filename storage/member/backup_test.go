package member_test

import (
	"context"
	"math/rand/v2"
	"os"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/testing/seeds"
	"github.com/pebbledash/pebbledash/storage/alarm"
	"github.com/pebbledash/pebbledash/storage/auth"
	"github.com/pebbledash/pebbledash/storage/backup"
	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/route"
)

// backUp adds a backup of m to a repository on fs, as gateway/backupclient does.
func backUp(t *testing.T, m *member.Member, fs engine.FS) *backup.Manifest {
	t.Helper()
	cp, err := m.Checkpoint(t.Context())
	require.NoError(t, err)
	to, err := repositoryOn(t, fs).Create(t.Context())
	require.NoError(t, err)
	for _, f := range cp.Files {
		sum, _, err := cp.Sum(t.Context(), f)
		require.NoError(t, err)
		file := backup.File{Name: f.Name, Size: f.Size, SHA: sum}
		has, err := to.TryReuse(t.Context(), file)
		require.NoError(t, err)
		if has {
			continue
		}
		in, err := cp.Open(f)
		require.NoError(t, err)
		require.NoError(t, to.Write(t.Context(), file, in))
		require.NoError(t, in.Close())
	}
	manifest := &backup.Manifest{
		ClusterID: member.FormatID(cp.ClusterID), Member: cp.Name, Revision: cp.Revision, Compacted: cp.Compacted,
		Routes: cp.Routes, Line: backup.LineName("test"), Mark: cp.Mark, MemberTime: cp.Time,
	}
	require.NoError(t, to.Finish(t.Context(), manifest))
	require.NoError(t, cp.Close())
	require.NoError(t, to.Close())
	return manifest
}

func repositoryOn(t *testing.T, fs engine.FS) *backup.Repository {
	t.Helper()
	r, err := backup.OpenOrCreate(t.Context(), backup.Config{Dir: "repository", FS: fs})
	require.NoError(t, err)
	return r
}

// verifyBackups requires that the backups are intact, and returns the results.
func verifyBackups(t *testing.T, r *backup.Repository, ids ...string) (all []backup.VerifyResult) {
	t.Helper()
	c, err := r.Catalog(t.Context())
	require.NoError(t, err)
	scratch := backup.Scratch{FS: engine.NewMem(), Dir: "scratch", Progress: func(int64) {}}
	require.NoError(t, r.Verify(t.Context(), c.Checks(ids), scratch, func(v backup.VerifyResult) {
		require.Empty(t, v.Damage)
		all = append(all, v)
	}))
	require.Len(t, all, len(ids))
	return all
}

// startFromBackup restores a backup from the repository on fs, and starts a member on the result.
func startFromBackup(t *testing.T, manifest *backup.Manifest, fs engine.FS, bump int64) *member.Member {
	t.Helper()
	r := repositoryOn(t, fs)
	verifyBackups(t, r, manifest.ID)
	return startFromPlan(t, r, manifest.Plan(), bump)
}

// startFromPlan restores a plan, and starts a member on the result.
func startFromPlan(t *testing.T, r *backup.Repository, plan *backup.Plan, bump int64) *member.Member {
	t.Helper()
	routes, err := route.Decode(plan.Backup.Routes)
	require.NoError(t, err)
	data := engine.NewMem()
	res, err := member.Restore(t.Context(), member.RestoreConfig{
		Files: &member.BackupFiles{Repository: r, Plan: plan, Progress: func(int64) {}},
		Dir:   "data", FS: data, Name: "a", InitialCluster: "a=http://127.0.0.1:2380",
		PeerURLs: []string{"http://127.0.0.1:2380"}, Routes: routes, BumpRevision: bump,
	})
	require.NoError(t, err)
	require.Equal(t, plan.Revision+bump, res.Revision)
	requireConsistent(t, data, routes)
	m := start(t, data, routes)
	require.Equal(t, res.Revision, m.Revision())
	return m
}

// requireConsistent checks that the rows of a state are consistent.
func requireConsistent(t *testing.T, fs engine.FS, routes *route.Table) {
	t.Helper()
	db, err := engine.OpenReadOnly(engine.ReadConfig{Dir: "data/state", FS: fs, CacheBytes: 1 << 20, Fatal: func(err error) { t.Error(err) }})
	require.NoError(t, err)
	defer func() { require.NoError(t, db.Close()) }()
	for _, g := range routes.Groups() {
		s, err := mvcc.Open(db, g.ID)
		require.NoError(t, err)
		_, err = s.Verify(t.Context(), func(key []byte) bool { return routes.Of(key) == g.ID }, func(damage string) {
			t.Errorf("group %s: %s", g.Name, damage)
		})
		require.NoError(t, err)
	}
}

func TestBackup(t *testing.T) {
	seed := *snapshotSeed
	if seed == 0 {
		seed = seeds.First()
	}
	t.Logf("go test ./storage/member -run TestBackup$ -snapshot-seed=%d", seed)
	runWithBothRouteTables(t, func(t *testing.T, routes *route.Table) {
		t.Helper()
		for i := range uint64(scaleForShort(5)) {
			fs := engine.NewMem()
			m := start(t, engine.NewMem(), routes)
			fillMember(t, m, seed+i, 300)
			_, err := m.WriteRecords(t.Context(), auth.Table, 0, []mvcc.RecordWrite{
				{Key: "k", Value: []byte("v")}, {Key: "secret", Value: []byte("what tokens are signed with")},
			})
			require.NoError(t, err)
			_, err = m.WriteRecords(t.Context(), alarm.Table, 0, []mvcc.RecordWrite{{Key: "k", Value: []byte("v")}})
			require.NoError(t, err)
			_, err = m.WriteRecords(t.Context(), "other", 0, []mvcc.RecordWrite{{Key: "k", Value: []byte("v")}})
			require.NoError(t, err)
			again := startFromBackup(t, backUp(t, m, fs), fs, 0)
			sameStore(t, m, again)
			_, rows, err := again.Records(auth.Table)
			require.NoError(t, err)
			require.Equal(t, map[string][]byte{"k": []byte("v")}, rows, "the secret must not be restored")
			_, rows, err = again.Records(alarm.Table)
			require.NoError(t, err)
			require.Equal(t, map[string][]byte{"k": []byte("v")}, rows)
			_, rows, err = again.Records("other")
			require.NoError(t, err)
			require.Empty(t, rows, "other tables of the old cluster must not be restored")
			requireUsable(t, m, again)
			third := startFromBackup(t, backUp(t, again, fs), fs, 0)
			sameStore(t, again, third)
			for _, m := range []*member.Member{m, again, third} {
				require.NoError(t, m.Close())
			}
		}
	})
}

func TestBackupDuringWrites(t *testing.T) {
	fs := engine.NewMem()
	checkCopiesDuringWrites(t, func(m *member.Member) *member.Member { return startFromBackup(t, backUp(t, m, fs), fs, 0) })
}

// TestBackupBump checks that a restore with a bump raises the revision, and compacts all earlier revisions.
func TestBackupBump(t *testing.T) {
	runWithBothRouteTables(t, func(t *testing.T, routes *route.Table) {
		t.Helper()
		fs := engine.NewMem()
		m := start(t, engine.NewMem(), routes)
		for _, key := range groupKeys {
			do(t, m, &evaluate.Put{Key: []byte(key), Value: []byte("1")})
			do(t, m, &evaluate.Put{Key: []byte(key), Value: []byte("2")})
		}
		again := startFromBackup(t, backUp(t, m, fs), fs, 1000)
		require.Equal(t, m.Revision()+1000, again.Revision())
		require.Equal(t, again.Revision(), again.Compacted())
		require.NoError(t, again.CompactWait(t.Context(), again.Compacted()))
		got, err := again.Read(t.Context(), &evaluate.Range{Key: []byte{0}, End: []byte{0}}, false, evaluate.TableVersion{})
		require.NoError(t, err)
		require.Len(t, got.KVs, len(groupKeys))
		require.Equal(t, m.Revision()+1001, do(t, again, &evaluate.Put{Key: []byte("k")}).Revision)
		require.NoError(t, again.Close())
		require.NoError(t, m.Close())
	})
}

// TestBackupIsIncremental: a second backup reads and sends only new files.
func TestBackupIsIncremental(t *testing.T) {
	fs := engine.NewMem()
	m := start(t, engine.NewMem(), nil)
	random := rand.NewChaCha8([32]byte{})
	for i := range 300 {
		value := make([]byte, 10_000)
		_, _ = random.Read(value) // never fails
		do(t, m, &evaluate.Put{Key: []byte{byte(i), byte(i >> 8)}, Value: value})
	}
	last := backUp(t, m, fs)
	require.Equal(t, last.Bytes(), last.NewBytes)
	stored := map[backup.Sum]bool{}
	for _, f := range last.Files {
		stored[f.SHA] = true
	}
	// Pebble may still be rewriting tables, so repeat the backup until it adds almost nothing.
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	for settled := false; !settled; {
		require.NoError(t, ctx.Err(), "the backups never became incremental")
		next := backUp(t, m, fs)
		require.Equal(t, last.ID, next.BasedOn)
		added := int64(0)
		for _, f := range next.Files {
			if !stored[f.SHA] {
				stored[f.SHA] = true
				added += f.Size
			}
		}
		require.Equal(t, added, next.NewBytes)
		last = next
		settled = added*10 < next.Bytes()
	}
	cp, err := m.Checkpoint(t.Context())
	require.NoError(t, err)
	had := map[string]bool{}
	for _, f := range last.Files {
		had[f.Name] = true
	}
	known := 0
	for _, f := range cp.Files {
		if strings.HasSuffix(f.Name, ".sst") && had[f.Name] {
			known++
			_, read, err := cp.Sum(t.Context(), f)
			require.NoError(t, err)
			require.Zero(t, read, "the checksum of %s was not cached", f.Name)
		}
	}
	require.Positive(t, known)
	require.NoError(t, cp.Close())
	require.NoError(t, m.Close())
}

// TestCheckpoints checks that the number of open checkpoints is limited, and that a restart removes leftover
// checkpoints.
func TestCheckpoints(t *testing.T) {
	fs := engine.NewMem()
	m := start(t, fs, nil)
	do(t, m, &evaluate.Put{Key: []byte("k")})
	a, err := m.Checkpoint(t.Context())
	require.NoError(t, err)
	b, err := m.Checkpoint(t.Context())
	require.NoError(t, err)
	_, err = m.Checkpoint(t.Context())
	require.ErrorIs(t, err, member.ErrTooManyBackups)
	require.NoError(t, b.Close())
	b, err = m.Checkpoint(t.Context())
	require.NoError(t, err)
	names, err := fs.List("data/checkpoints")
	require.NoError(t, err)
	require.Len(t, names, 2)
	require.NoError(t, m.Close())

	m = start(t, fs, nil)
	_, err = fs.Stat("data/checkpoints")
	require.ErrorIs(t, err, os.ErrNotExist)
	for _, c := range []*member.Checkpoint{a, b} {
		require.NoError(t, c.Close())
	}
	require.NoError(t, m.Close())
	_, err = m.Checkpoint(t.Context())
	require.Error(t, err)
}

// TestBackupRefusesOtherRoutes checks that a backup cannot be restored with different routes, because the routes
// determine the layout of its rows.
func TestBackupRefusesOtherRoutes(t *testing.T) {
	fs := engine.NewMem()
	m := start(t, engine.NewMem(), nil)
	manifest := backUp(t, m, fs)
	require.NoError(t, m.Close())
	r := repositoryOn(t, fs)
	routes, err := route.Parse(route.DefaultResourceGroups, "/registry")
	require.NoError(t, err)
	data := engine.NewMem()
	_, err = member.Restore(t.Context(), member.RestoreConfig{
		Files: &member.BackupFiles{Repository: r, Plan: manifest.Plan(), Progress: func(int64) {}},
		Dir:   "data", FS: data, Name: "a", InitialCluster: "a=http://127.0.0.1:2380",
		PeerURLs: []string{"http://127.0.0.1:2380"}, Routes: routes,
	})
	require.ErrorContains(t, err, "a restore cannot change the raft groups")
	_, err = data.Stat("data")
	require.ErrorIs(t, err, os.ErrNotExist)
}

// TestBackupRetriesAfterCompaction checks that the member retries a checkpoint if a concurrent compaction passes the
// checkpoint's revision.
func TestBackupRetriesAfterCompaction(t *testing.T) {
	var m *member.Member
	links := 0
	fs := engine.WrapFaulty(engine.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
		if op.Kind != errorfs.OpLink || !strings.Contains(op.Path, "/state/") {
			return nil
		}
		if links++; links == 1 {
			do(t, m, &evaluate.Put{Key: []byte("k"), Value: []byte("3")})
			do(t, m, &evaluate.Compact{Revision: m.Revision()})
			require.NoError(t, m.CompactWait(t.Context(), m.Revision()))
		}
		return nil
	}))
	m = start(t, fs, nil)
	do(t, m, &evaluate.Put{Key: []byte("k"), Value: []byte("1")})
	do(t, m, &evaluate.Put{Key: []byte("k"), Value: []byte("2")})
	to := engine.NewMem()
	manifest := backUp(t, m, to)
	require.EqualValues(t, 4, manifest.Revision)
	require.EqualValues(t, 4, manifest.Compacted)
	names, err := fs.List("data/checkpoints")
	require.NoError(t, err)
	require.Empty(t, names)
	again := startFromBackup(t, manifest, to, 0)
	sameStore(t, m, again)
	require.NoError(t, again.Close())
	require.NoError(t, m.Close())
}
