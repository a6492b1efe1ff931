package inspect_test

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/pebbledash/pebbledash/pkg/testing/olddata"
	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/history"
	"github.com/pebbledash/pebbledash/storage/inspect"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/raftlog"
	"github.com/pebbledash/pebbledash/storage/route"
)

const lease = 77

func openMember(t *testing.T, fs engine.FS, dir string) *member.Member {
	t.Helper()
	m, err := member.Open(t.Context(), memberConfig(t, fs, dir))
	require.NoError(t, err)
	<-m.Ready()
	return m
}

func memberConfig(t *testing.T, fs engine.FS, dir string) member.Config {
	t.Helper()
	routes, err := route.Parse(route.DefaultResourceGroups, "/registry")
	require.NoError(t, err)
	return member.Config{
		Dir: dir, FS: fs, Name: "a", InitialCluster: "a=http://127.0.0.1:2380", ClientURLs: []string{"http://127.0.0.1:2379"},
		Routes: routes, CacheBytes: 1 << 20, Logger: slog.New(slog.DiscardHandler),
		History: &member.HistoryConfig{Limits: history.Limits{Retention: time.Hour, MaxBytes: 1 << 30}, Prefix: "/registry"},
	}
}

// fill writes revisions 2 to 9 to all groups except events, and compacts at 4.
func fill(t *testing.T, m *member.Member) {
	t.Helper()
	for _, op := range []evaluate.Op{
		&evaluate.LeaseGrant{ID: lease, TTL: 1000},
		&evaluate.Put{Key: []byte("/registry/pods/p"), Value: []byte("p1")},                // revision 2
		&evaluate.Put{Key: []byte("/registry/pods/p"), Value: []byte("p2")},                // revision 3
		&evaluate.Put{Key: []byte("/registry/leases/l"), Value: []byte("l"), Lease: lease}, // revision 4
		&evaluate.Put{Key: []byte("core"), Value: []byte("c1")},                            // revision 5
		&evaluate.Put{Key: []byte("core"), Value: []byte("c2")},                            // revision 6
		&evaluate.DeleteRange{Key: []byte("core")},                                         // revision 7
		&evaluate.Put{Key: []byte("core"), Value: []byte("c3")},                            // revision 8
		&evaluate.Put{Key: []byte("/registry/pods/p"), Value: []byte("p3")},                // revision 9
		&evaluate.Records{Table: "users", Writes: []mvcc.RecordWrite{{Key: "u", Value: []byte("x")}}},
		&evaluate.Compact{Revision: 4},
	} {
		_, err := m.Do(t.Context(), op, evaluate.TableVersion{})
		require.NoError(t, err)
	}
}

// filledFS returns a file system with the filled data directory of a stopped member.
func filledFS(t *testing.T) *engine.MemFS {
	t.Helper()
	fs := engine.NewCrashableMem()
	m := openMember(t, fs, "data")
	fill(t, m)
	require.NoError(t, m.CompactWait(t.Context(), m.Compacted()))
	require.NoError(t, m.Close())
	return fs
}

func openDir(t *testing.T, fs engine.FS, dir string) *inspect.Dir {
	t.Helper()
	d, err := inspect.Open(inspect.Config{Dir: dir, FS: fs})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, d.Close()) })
	return d
}

// verify runs Verify, and returns the reported damage and the groups.
func verify(t *testing.T, d *inspect.Dir) (damage []string, groups []inspect.VerifyResult) {
	t.Helper()
	err := d.Verify(t.Context(), func(d inspect.Damage) { damage = append(damage, d.Group+": "+d.Description) },
		func(v inspect.VerifyResult) { groups = append(groups, v) })
	require.NoError(t, err)
	return damage, groups
}

func keys(t *testing.T, d *inspect.Dir, span mvcc.Span, rev int64) (out []string) {
	t.Helper()
	err := d.Keys(t.Context(), span, rev, false, func(kv *mvccpb.KeyValue) error {
		out = append(out, fmt.Sprintf("%s=%s@%d", kv.Key, kv.Value, kv.ModRevision))
		return nil
	})
	require.NoError(t, err)
	return out
}

func TestVerifyIntactDataDir(t *testing.T) {
	d := openDir(t, filledFS(t), "data")
	require.Equal(t, "a", d.Identity().Name)
	damage, verified := verify(t, d)
	require.Empty(t, damage)
	groups, err := d.Groups()
	require.NoError(t, err)
	require.Len(t, groups, 4)
	require.Len(t, verified, 4)
	for i, g := range groups {
		require.Equal(t, g, verified[i].Group)
		require.Zero(t, g.Unapplied())
		require.Equal(t, g.Last, g.Applied.Index)
		require.Equal(t, g.Bytes, verified[i].Rows.Bytes)
		require.Equal(t, []uint64{d.Identity().MemberID}, g.Replicas.Voters)
	}
	require.Equal(t, []mvcc.RecordTable{{Name: "formats", Version: 1, Records: 1}, {Name: "users", Version: 1, Records: 1}}, groups[0].Records)
	core := verified[0].Rows
	require.Equal(t, mvcc.Rows{Keys: 1, Versions: 4, Tombstones: 1, Leases: 1, Records: 2, Bytes: core.Bytes}, core)
	require.EqualValues(t, 1, verified[2].Rows.Attached)
	members, removed, err := d.Members()
	require.NoError(t, err)
	require.Empty(t, removed)
	require.Len(t, members, 1)
	require.Equal(t, "a", members[0].Name)
}

func TestKeys(t *testing.T) {
	d := openDir(t, filledFS(t), "data")
	require.Equal(t, []string{"/registry/leases/l=l@4", "/registry/pods/p=p3@9", "core=c3@8"}, keys(t, d, mvcc.Span{}, 0))
	require.Equal(t, []string{"/registry/leases/l=l@4", "/registry/pods/p=p2@3"}, keys(t, d, mvcc.Span{}, 7))
	require.Equal(t, []string{"/registry/pods/p=p2@3"}, keys(t, d, mvcc.SpanOf([]byte("/registry/p"), []byte("/registry/q")), 8))
	nothing := func(*mvccpb.KeyValue) error { return nil }
	require.ErrorContains(t, d.Keys(t.Context(), mvcc.Span{}, 3, false, nothing), "revision 3 has been compacted; revisions 4 to 9 can be read")
	require.ErrorContains(t, d.Keys(t.Context(), mvcc.Span{}, 10, false, nothing), "revision 10 does not exist: the data directory is at revision 9")
	require.ErrorIs(t, d.Keys(t.Context(), mvcc.Span{}, 0, true, func(kv *mvccpb.KeyValue) error {
		require.Empty(t, kv.Value)
		return os.ErrClosed
	}), os.ErrClosed)
}

func TestHistory(t *testing.T) {
	for _, limit := range []int{0, 1, 4, 5} { // With a low limit, History needs several passes.
		d, err := inspect.Open(inspect.Config{Dir: "data", FS: filledFS(t), HistoryBytes: limit})
		require.NoError(t, err)
		versions := func(key string) (out []string) {
			require.NoError(t, d.History(t.Context(), []byte(key), func(v *mvcc.Version) error {
				out = append(out, fmt.Sprintf("%d %d %d %q %t", v.Rev.Main, v.Head.Create, v.Head.Version, v.Value, v.Tombstone))
				return nil
			}))
			return out
		}
		require.Equal(t, []string{`5 5 1 "c1" false`, `6 5 2 "c2" false`, `7 0 0 "" true`, `8 8 1 "c3" false`}, versions("core"))
		require.Equal(t, []string{`2 2 1 "p1" false`, `3 2 2 "p2" false`, `9 2 3 "p3" false`}, versions("/registry/pods/p"), "revision 2 is compacted")
		require.Empty(t, versions("cor"))
		require.NoError(t, d.Close())
	}
}

// A history database that has lost an SSTable is reported as damaged. An empty history directory, such as a
// mount point, is not damaged: it means that the member has no history.
func TestLostHistory(t *testing.T) {
	fs := filledFS(t)
	remove := func(suffix string) (damage []string, found bool) {
		names, err := fs.List("data/history")
		require.NoError(t, err)
		for _, name := range names {
			if strings.HasSuffix(name, suffix) {
				require.NoError(t, fs.RemoveAll("data/history/"+name))
			}
		}
		d, err := inspect.Open(inspect.Config{Dir: "data", FS: fs})
		require.NoError(t, err)
		_, found, err = d.VerifyHistory(t.Context(), func(d string) { damage = append(damage, d) })
		require.NoError(t, errors.Join(err, d.Close()))
		return damage, found
	}
	damage, _ := remove(".sst")
	require.NotEmpty(t, damage)
	damage, found := remove("")
	require.Empty(t, damage)
	require.False(t, found)
}

// A member refuses to start from a data directory whose volumes were emptied. Verify must report such a
// directory as damaged.
func TestEmptiedVolumesAreDamage(t *testing.T) {
	fs := filledFS(t)
	for _, dir := range []string{"data/state", "data/raft"} {
		require.NoError(t, errors.Join(fs.RemoveAll(dir), fs.MkdirAll(dir, 0o700)))
	}
	_, err := member.Open(t.Context(), memberConfig(t, fs, "data"))
	require.ErrorContains(t, err, "has run before")
	_, err = inspect.Open(inspect.Config{Dir: "data", FS: fs})
	require.ErrorContains(t, err, "the data directory is damaged")
}

// A partly applied entry does not count as damage.
func TestPartlyAppliedEntryIsNotDamage(t *testing.T) {
	fs := filledFS(t)
	db, err := engine.Open(engine.Config{Dir: "data/state", FS: fs, CacheBytes: 1 << 20, Logger: slog.New(slog.DiscardHandler), Fatal: func(err error) { t.Error(err) }})
	require.NoError(t, err)
	require.NoError(t, db.Set(metaKey(byte(mvcc.CoreGroup), "unfinished"), binary.BigEndian.AppendUint64(nil, 10), engine.NoSync))
	require.NoError(t, errors.Join(db.Flush(), db.Close()))
	damage, groups := verify(t, openDir(t, fs, "data"))
	require.Empty(t, damage)
	require.True(t, groups[0].PartlyApplied)
	require.False(t, groups[1].PartlyApplied)
}

// A migration can leave a gap in a key's versions. Such a gap is valid if core records a compaction that explains it.
// But a member may stop before core has applied that compaction. So if core is behind the key's group, the gap must not
// be reported as damage.
func TestVersionGapIsNotDamageIfCoreLags(t *testing.T) {
	fs := filledFS(t)
	openState := func(fs engine.FS) *engine.DB {
		db, err := engine.Open(engine.Config{
			Dir: "data/state", FS: fs, CacheBytes: 1 << 20,
			Logger: slog.New(slog.DiscardHandler), Fatal: func(err error) { t.Error(err) },
		})
		require.NoError(t, err)
		return db
	}
	before := openState(fs.CrashClone(engine.CrashCloneCfg{}))
	m := openMember(t, fs, "data")
	_, err := m.WriteRecords(t.Context(), member.MigrationTable, 0,
		[]mvcc.RecordWrite{{Key: member.MigrationOn, Value: []byte("{}")}})
	require.NoError(t, err)
	// Create a gap by making the key jump to version 5. A real migration would also compact, but the test needs the
	// versions before the gap to stay.
	_, err = m.Do(t.Context(), &evaluate.Import{After: 9, Revisions: []evaluate.ImportedRevision{
		{Revision: 11, Changes: []evaluate.ImportedChange{{Key: []byte("/registry/pods/p"), Create: 2, Version: 5}}},
		{Revision: 12},
	}}, evaluate.TableVersion{})
	require.NoError(t, errors.Join(err, m.Close()))
	damage, _ := verify(t, openDir(t, fs.CrashClone(engine.CrashCloneCfg{}), "data"))
	require.Len(t, damage, 1, "core has applied the change, and no compaction explains the gap")

	// Reset core's state to the time before the change.
	db := openState(fs)
	lower := engine.AppendPrefix([]byte{0, core})
	upper := engine.AppendPrefix([]byte{0, core + 1})
	require.NoError(t, db.DeleteRange(lower, upper, engine.NoSync))
	it, err := before.NewIter(&engine.IterOptions{LowerBound: lower, UpperBound: upper})
	require.NoError(t, err)
	for ok := it.First(); ok; ok = it.Next() {
		require.NoError(t, db.Set(it.Key(), get(t, before, it.Key()), engine.NoSync))
	}
	require.NoError(t, errors.Join(it.Close(), before.Close(), db.Flush(), db.Close()))
	damage, groups := verify(t, openDir(t, fs, "data"))
	require.Greater(t, groups[pods-1].Applied.Completed, groups[0].Applied.Index)
	require.Empty(t, damage)
	require.True(t, groups[pods-1].PartlyApplied)
}

// Entries that a crash left unapplied are reported.
func TestUnapplied(t *testing.T) {
	fs := engine.NewCrashableMem()
	m := openMember(t, fs, "data")
	fill(t, m)
	crashed := fs.CrashClone(engine.CrashCloneCfg{})
	require.NoError(t, m.Close())
	d := openDir(t, crashed, "data")
	damage, groups := verify(t, d)
	require.Empty(t, damage)
	require.Positive(t, groups[0].Unapplied())
	require.Greater(t, groups[0].LastTerm, groups[0].Applied.Term, "only the log knows the newest term")
}

func dataKey(group byte, user string, main int64) []byte {
	return engine.AppendVersion(append([]byte{0, group, 'k'}, user...), main, 0)
}

func revsKey(group byte, main int64) []byte {
	key := binary.BigEndian.AppendUint64([]byte{0, group, 'r'}, uint64(main))
	return engine.AppendPrefix(binary.BigEndian.AppendUint32(key, 0))
}

func attachKey(group byte, id int64, user string) []byte {
	return engine.AppendPrefix(append(binary.BigEndian.AppendUint64([]byte{0, group, 'a'}, uint64(id)), user...))
}

func metaKey(group byte, name string) []byte {
	return engine.AppendPrefix(append([]byte{0, group, 'm'}, name...))
}

// The IDs of the groups in the default routing table.
const (
	core   = 1
	events = 2
	leases = 3
	pods   = 4
)

func get(t *testing.T, db *engine.DB, key []byte) []byte {
	t.Helper()
	row, closer, err := db.Get(key)
	require.NoError(t, err)
	defer func() { require.NoError(t, closer.Close()) }()
	return slices.Clone(row)
}

// Every kind of damage is found, with no false reports.
func TestDamage(t *testing.T) {
	sound := filledFS(t)
	for _, c := range []struct {
		name  string
		plant func(t *testing.T, db *engine.DB)
		want  []string
	}{
		{
			name: "head of a version", want: []string{`pods: key "/registry/pods/p" at revision 9 has version 3 and create revision 3, but should have version 3 and create revision 2 (the previous version is at revision 3)`},
			plant: func(t *testing.T, db *engine.DB) {
				t.Helper()
				row := get(t, db, dataKey(pods, "/registry/pods/p", 9))
				row[0] ^= 1
				require.NoError(t, db.Set(dataKey(pods, "/registry/pods/p", 9), row, engine.NoSync))
			},
		},
		{
			name: "impossible head", want: []string{
				`core: key "core" at revision 5 has inconsistent metadata: version 1, create revision 69`,
				`core: key "core" at revision 6 has version 2 and create revision 5, but should have version 2 and create revision 69 (the previous version is at revision 5)`,
			},
			plant: func(t *testing.T, db *engine.DB) {
				t.Helper()
				row := get(t, db, dataKey(core, "core", 5))
				row[0] ^= 0x40
				require.NoError(t, db.Set(dataKey(core, "core", 5), row, engine.NoSync))
			},
		},
		{
			name: "cut record", want: []string{
				`leases: key "/registry/leases/l" at revision 4: ` +
					`mvcc: malformed key-value record (1 bytes) at revision 4`,
				`leases: cannot read key "/registry/leases/l", which is attached to lease`,
				`leases: the stored versions total`,
			},
			plant: func(t *testing.T, db *engine.DB) {
				t.Helper()
				require.NoError(t, db.Set(dataKey(leases, "/registry/leases/l", 4), []byte{4}, engine.NoSync))
			},
		},
		{
			name: "revision row", want: []string{`core: revision 6.0 of key "core" is not in the index of revisions`},
			plant: func(t *testing.T, db *engine.DB) {
				t.Helper()
				require.NoError(t, db.Delete(revsKey(core, 6), engine.NoSync))
			},
		},
		{
			name: "revision row of another key", want: []string{
				`core: the index maps revision 6.0 to key "bore", but the revision belongs to key "core"`,
				`core: revision 6.0 of key "bore" is in the index, but its data is missing`,
			},
			plant: func(t *testing.T, db *engine.DB) {
				t.Helper()
				require.NoError(t, db.Set(revsKey(core, 6), []byte("bore"), engine.NoSync))
			},
		},
		{
			name: "data row", want: []string{`core: revision 6.0 of key "core" is in the index, but its data is missing`, `core: the stored versions total`},
			plant: func(t *testing.T, db *engine.DB) {
				t.Helper()
				require.NoError(t, db.Delete(dataKey(core, "core", 6), engine.NoSync))
			},
		},
		{
			name: "both rows of a version", want: []string{
				`core: key "core" at revision 8 has version 1 and create revision 8, but should have version 3 and create revision 5 (the previous version is at revision 6)`,
				`core: the stored versions total`,
			},
			plant: func(t *testing.T, db *engine.DB) {
				t.Helper()
				require.NoError(t, db.Delete(dataKey(core, "core", 7), engine.NoSync))
				require.NoError(t, db.Delete(revsKey(core, 7), engine.NoSync))
			},
		},
		{
			name: "lost newest version", want: []string{
				`pods: revision 9.0 of key "/registry/pods/p" is in the index, but its data is missing`, `pods: the stored versions total`,
			},
			plant: func(t *testing.T, db *engine.DB) {
				t.Helper()
				require.NoError(t, db.Delete(dataKey(pods, "/registry/pods/p", 9), engine.NoSync))
			},
		},
		{
			name: "deleted twice", want: []string{`core: key "core" at revision 7 is deleted twice (the previous version is at revision 6)`, `core: the stored versions total`},
			plant: func(t *testing.T, db *engine.DB) {
				t.Helper()
				require.NoError(t, db.Set(dataKey(core, "core", 6), nil, engine.NoSync))
			},
		},
		{
			name: "goes on after a deletion", want: []string{`core: key "core" at revision 8 is version 2, but must be version 1 after a deletion (the previous version is at revision 7)`},
			plant: func(t *testing.T, db *engine.DB) {
				t.Helper()
				row := get(t, db, dataKey(core, "core", 8))
				row[0] = 5
				row[1] = 2
				require.NoError(t, db.Set(dataKey(core, "core", 8), row, engine.NoSync))
			},
		},
		{
			name: "attachment lost", want: []string{`leases: key "/registry/leases/l" has lease 000000000000004d, but is missing from the lease index`},
			plant: func(t *testing.T, db *engine.DB) {
				t.Helper()
				require.NoError(t, db.Delete(attachKey(leases, lease, "/registry/leases/l"), engine.NoSync))
			},
		},
		{
			name: "attachment of another key", want: []string{`pods: the lease index lists key "/registry/pods/p" under lease 000000000000004d, but the key does not have that lease`},
			plant: func(t *testing.T, db *engine.DB) {
				t.Helper()
				require.NoError(t, db.Set(attachKey(pods, lease, "/registry/pods/p"), nil, engine.NoSync))
			},
		},
		{
			name: "key of another group", want: []string{`core: key "/registry/pods/q" belongs to another group`, `core: the stored versions total`},
			plant: func(t *testing.T, db *engine.DB) {
				t.Helper()
				row := get(t, db, dataKey(core, "core", 5))
				require.NoError(t, db.Set(dataKey(core, "/registry/pods/q", 5), row, engine.NoSync))
				require.NoError(t, db.Delete(dataKey(core, "core", 5), engine.NoSync))
				require.NoError(t, db.Set(revsKey(core, 5), []byte("/registry/pods/q"), engine.NoSync))
			},
		},
		{
			name: "future", want: []string{`core: key "core" has a version at revision 100, above the group's revision 8`, `core: the stored versions total`},
			plant: func(t *testing.T, db *engine.DB) {
				t.Helper()
				require.NoError(t, db.Set(dataKey(core, "core", 100), nil, engine.NoSync))
				require.NoError(t, db.Set(revsKey(core, 100), []byte("core"), engine.NoSync))
			},
		},
		{
			name: "counted bytes", want: []string{`pods: the stored versions total 134 bytes, but the group's size counter says 200`},
			plant: func(t *testing.T, db *engine.DB) {
				t.Helper()
				require.NoError(t, db.Set(metaKey(pods, "freed"), binary.BigEndian.AppendUint64(nil, 1), engine.NoSync))
			},
		},
		{
			name: "applied row", want: []string{"events: mvcc: the stored applied index is malformed"},
			plant: func(t *testing.T, db *engine.DB) {
				t.Helper()
				require.NoError(t, db.Set(metaKey(events, "applied"), []byte("x"), engine.NoSync))
			},
		},
		{
			name: "applied too far", want: []string{"events: entries up to 99 have been applied, but the raft log ends at entry"},
			plant: func(t *testing.T, db *engine.DB) {
				t.Helper()
				row := get(t, db, metaKey(events, "applied"))
				binary.BigEndian.PutUint64(row, 99)
				require.NoError(t, db.Set(metaKey(events, "applied"), row, engine.NoSync))
			},
		},
		{
			name: "strange table", want: []string{`core: unknown table 'z'`},
			plant: func(t *testing.T, db *engine.DB) {
				t.Helper()
				require.NoError(t, db.Set(engine.AppendPrefix([]byte{0, core, 'z', 1}), nil, engine.NoSync))
			},
		},
		{
			name: "strange group", want: []string{`: the state database has rows of group 9, but the cluster has no such group`},
			plant: func(t *testing.T, db *engine.DB) {
				t.Helper()
				require.NoError(t, db.Set(engine.AppendPrefix([]byte{0, 9, 'm', 'x'}), nil, engine.NoSync))
			},
		},
		{
			name: "lease row", want: []string{`core: mvcc: a stored lease is malformed`},
			plant: func(t *testing.T, db *engine.DB) {
				t.Helper()
				require.NoError(t, db.Set(engine.AppendPrefix(binary.BigEndian.AppendUint64([]byte{0, core, 'l'}, lease)), nil, engine.NoSync))
			},
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			fs := sound.CrashClone(engine.CrashCloneCfg{})
			db, err := engine.Open(engine.Config{
				Dir: "data/state", FS: fs, CacheBytes: 1 << 20, MemTableBytes: 1 << 20,
				Logger: slog.New(slog.DiscardHandler), Fatal: func(err error) { panic(err) },
			})
			require.NoError(t, err)
			c.plant(t, db)
			require.NoError(t, db.Flush())
			require.NoError(t, db.Close())
			damage, groups := verify(t, openDir(t, fs, "data"))
			require.Len(t, groups, 4)
			require.Len(t, damage, len(c.want), "%q", damage)
			for i, want := range c.want {
				require.True(t, strings.HasPrefix(damage[i], want), "%q is not %q", damage[i], want)
			}
		})
	}
}

func TestLogBeginsBehindState(t *testing.T) {
	fs := filledFS(t)
	logs, err := raftlog.Open(raftlog.Config{Dir: "data/raft", FS: fs, Fatal: func(err error) { t.Error(err) }})
	require.NoError(t, err)
	require.NoError(t, logs.Write([]raftlog.Change{{Group: events, Restart: &raftlog.Position{Index: 50, Term: 2}}}, true))
	require.NoError(t, logs.Close())
	damage, _ := verify(t, openDir(t, fs, "data"))
	require.Len(t, damage, 1)
	require.Contains(t, damage[0], "events: entries up to")
}

// TestDamagedLogFile checks that Verify finds a changed byte in a log entry.
func TestDamagedLogFile(t *testing.T) {
	fs := filledFS(t)
	names, err := fs.List("data/raft")
	require.NoError(t, err)
	require.Len(t, names, 1)
	path := "data/raft/" + names[0]
	f, err := fs.OpenReadWrite(path, "test")
	require.NoError(t, err)
	content := make([]byte, 64<<10)
	_, err = f.ReadAt(content, 0)
	require.NoError(t, err)
	at := bytes.Index(content, []byte("c1"))
	require.Positive(t, at)
	_, err = f.WriteAt([]byte("c0"), int64(at))
	require.NoError(t, err)
	require.NoError(t, f.Close())
	damage, groups := verify(t, openDir(t, fs, "data"))
	require.Len(t, groups, 4)
	require.Len(t, damage, 5, "%q", damage)
	for _, d := range damage {
		require.Contains(t, d, path+" is damaged: wrong checksum at byte ")
	}
	_, err = raftlog.Open(raftlog.Config{Dir: "data/raft", FS: fs, Fatal: func(err error) { t.Error(err) }})
	require.ErrorContains(t, err, path+" is damaged: wrong checksum at byte ")
}

// TestDamagedLogManifest checks that Verify finds a changed byte in the manifest of the old log database, as a start
// does.
func TestDamagedLogManifest(t *testing.T) {
	fs := engine.OSFS()
	dir := filepath.Join(olddata.Unpack(t, olddata.FirstRelease), "stopped")
	names, err := fs.List(dir + "/log")
	require.NoError(t, err)
	names = slices.DeleteFunc(names, func(name string) bool { return !strings.HasPrefix(name, "MANIFEST-") })
	f, err := fs.OpenReadWrite(dir+"/log/"+slices.Max(names), "test")
	require.NoError(t, err)
	_, err = f.WriteAt([]byte{0xff}, 7) // This is the first byte after the first record's header.
	require.NoError(t, err)
	require.NoError(t, f.Close())
	damage, _ := verify(t, openDir(t, fs, dir))
	require.Contains(t, strings.Join(damage, "\n"), "has an invalid record before its end")
}

// files returns the content of all files below dir.
func files(t *testing.T, dir string) map[string]string {
	t.Helper()
	out := map[string]string{}
	require.NoError(t, filepath.WalkDir(dir, func(path string, e os.DirEntry, err error) error {
		if err != nil || e.IsDir() {
			return err
		}
		content, err := os.ReadFile(path)
		out[path] = string(content)
		return err
	}))
	return out
}

// tables returns the paths of the state's sstables, largest first.
func tables(t *testing.T, dir string) []string {
	t.Helper()
	names, err := filepath.Glob(filepath.Join(dir, "state", "*.sst"))
	require.NoError(t, err)
	require.NotEmpty(t, names)
	size := func(name string) int64 {
		info, err := os.Stat(name)
		require.NoError(t, err)
		return info.Size()
	}
	slices.SortFunc(names, func(a, b string) int { return int(size(b) - size(a)) })
	return names
}

func TestRealFiles(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "data")
	_, err := inspect.Open(inspect.Config{Dir: dir})
	require.ErrorContains(t, err, "there is no data directory")
	require.NoDirExists(t, dir)
	m := openMember(t, nil, dir)
	fill(t, m)
	// Write enough for the values to span several blocks.
	for i := range 200 {
		_, err := m.Do(t.Context(), &evaluate.Put{Key: fmt.Appendf(nil, "/registry/pods/x%03d", i), Value: []byte(strings.Repeat(fmt.Sprint(i), 300))}, evaluate.TableVersion{})
		require.NoError(t, err)
	}
	_, err = inspect.Open(inspect.Config{Dir: dir})
	require.ErrorIs(t, err, member.ErrLocked)
	require.ErrorContains(t, err, "stop the member first")
	require.NoError(t, m.Close())

	before := files(t, dir)
	d, err := inspect.Open(inspect.Config{Dir: dir})
	require.NoError(t, err)
	_, err = member.OpenDataDir(member.DataDirConfig{Dir: dir})
	require.ErrorIs(t, err, member.ErrLocked)
	damage, _ := verify(t, d)
	require.Empty(t, damage)
	require.Len(t, keys(t, d, mvcc.SpanOf([]byte("/registry/pods/"), []byte("/registry/pods0")), 0), 201)
	require.NoError(t, d.Close())
	require.Equal(t, before, files(t, dir))

	t.Run("flipped byte", func(t *testing.T) {
		name := tables(t, dir)[0]
		content, err := os.ReadFile(name)
		require.NoError(t, err)
		bad := slices.Clone(content)
		bad[len(bad)/3] ^= 1
		require.NoError(t, os.WriteFile(name, bad, 0o600))
		defer func() { require.NoError(t, os.WriteFile(name, content, 0o600)) }()
		damage, _ := verify(t, openDir(t, nil, dir))
		require.NotEmpty(t, damage)
		require.Contains(t, damage[0], "the state cannot be read")
	})
	t.Run("truncated table", func(t *testing.T) {
		name := tables(t, dir)[0]
		info, err := os.Stat(name)
		require.NoError(t, err)
		require.NoError(t, os.Truncate(name, info.Size()/2))
		var damage *inspect.Damage
		_, err = inspect.Open(inspect.Config{Dir: dir})
		require.ErrorAs(t, err, &damage)
		require.ErrorContains(t, err, "the data directory is damaged")
		// The failed Open must have released the directory's lock.
		_, err = inspect.Open(inspect.Config{Dir: dir})
		require.NotErrorIs(t, err, member.ErrLocked)
	})
}

// An unreadable file is reported as an error. It must not count as damage, for which the advice is to discard the data.
func TestUnreadableIsNotDamaged(t *testing.T) {
	mem := filledFS(t)
	for _, name := range []string{"state/MANIFEST", ".sst", "raft/", "history/"} {
		t.Run(name, func(t *testing.T) {
			denied := engine.WrapFaulty(mem, errorfs.InjectorFunc(func(op errorfs.Op) error {
				if op.Kind == errorfs.OpOpen && strings.Contains(op.Path, name) {
					return &os.PathError{Op: "open", Path: op.Path, Err: os.ErrPermission}
				}
				return nil
			}))
			d, err := inspect.Open(inspect.Config{Dir: "data", FS: denied})
			if err == nil {
				err = d.Verify(t.Context(), func(d inspect.Damage) { t.Error(d.Description) }, func(inspect.VerifyResult) {})
				require.NoError(t, d.Close())
			}
			require.ErrorIs(t, err, os.ErrPermission)
			require.NotContains(t, err.Error(), "damaged")
		})
	}
}

// A subdirectory is a link to a volume that is not mounted. The member refuses to start, and leaves the link alone.
func TestBrokenLink(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "data")
	volume := t.TempDir()
	m := openMember(t, engine.OSFS(), dir)
	fill(t, m)
	revision := m.Revision()
	require.NoError(t, m.Close())
	for _, sub := range []string{"raft", "state"} {
		link := filepath.Join(dir, sub)
		target := filepath.Join(volume, sub)
		unmounted := filepath.Join(volume, "unmounted")
		require.NoError(t, os.Rename(link, unmounted))
		require.NoError(t, os.Symlink(target, link))
		_, err := member.Open(t.Context(), memberConfig(t, engine.OSFS(), dir))
		require.ErrorContains(t, err, link+" is a broken symbolic link")
		if sub == "raft" { // The keys can still be read.
			d, err := inspect.Open(inspect.Config{Dir: dir})
			require.NoError(t, err)
			require.NotEmpty(t, keys(t, d, mvcc.SpanOf([]byte("/"), []byte("0")), 0))
			require.NoError(t, d.Close())
		}

		require.NoError(t, os.Rename(unmounted, target))
		m = openMember(t, engine.OSFS(), dir)
		require.Equal(t, revision, m.Revision())
		require.NoError(t, m.Close())
	}
}
