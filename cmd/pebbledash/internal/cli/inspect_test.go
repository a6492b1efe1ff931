package cli

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"github.com/cockroachdb/datadriven"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/inspectcmd"
	"github.com/pebbledash/pebbledash/pkg/testing/stored"
	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/route"
)

// sampleDataDir returns the data directory of a stopped member with sample data.
func sampleDataDir(t *testing.T) string {
	t.Helper()
	dir := filepath.Join(t.TempDir(), "data")
	routes, err := route.Parse(route.DefaultResourceGroups, "/registry")
	require.NoError(t, err)
	m, err := member.Open(t.Context(), member.Config{
		Dir: dir, Name: "a", InitialCluster: "a=http://127.0.0.1:2380", ClientURLs: []string{"http://127.0.0.1:2379"},
		Routes: routes, CacheBytes: 1 << 20, Logger: slog.New(slog.DiscardHandler), Version: "1.2.3",
	})
	require.NoError(t, err)
	<-m.Ready()
	pod := stored.Encode(t, `{"apiVersion":"v1","kind":"Pod","metadata":{"name":"p","namespace":"ns","labels":{"app":"x"}},
		"spec":{"containers":[{"name":"c","image":"i:1"}],"nodeName":"n"}}`)
	for _, op := range []evaluate.Op{
		&evaluate.LeaseGrant{ID: 0x4d, TTL: 1000},
		&evaluate.Put{Key: []byte("/registry/pods/ns/p"), Value: []byte("no object")},
		&evaluate.Put{Key: []byte("/registry/pods/ns/p"), Value: pod},
		&evaluate.Put{Key: []byte("/registry/new.k8s.io/n"), Value: stored.WithUnknownKind(t, pod)},
		&evaluate.Put{Key: []byte("/registry/x.io/widgets/w"), Value: []byte(`{"apiVersion":"x.io/v1","kind":"Widget","spec":{"size":9007199254740993}}`)},
		&evaluate.Put{Key: []byte("/registry/leases/l"), Value: []byte("held"), Lease: 0x4d},
		&evaluate.Put{Key: []byte("bin\x01"), Value: []byte("\xff\x00")},
		&evaluate.DeleteRange{Key: []byte("bin\x01")},
		&evaluate.Put{Key: []byte("bin\x01"), Value: []byte("\xff\x01")},
		&evaluate.Put{Key: []byte("bad"), Value: []byte("k8s\x00nonsense")},
		&evaluate.Records{Table: "users", Writes: []mvcc.RecordWrite{{Key: "u", Value: []byte("x")}}},
	} {
		_, err := m.Do(t.Context(), op, evaluate.TableVersion{})
		require.NoError(t, err)
	}
	require.NoError(t, m.Close())
	return dir
}

// volatile matches output that depends on timing and on the file format.
var volatile = regexp.MustCompile(`entries \d+ to \d+`)

// TestInspect runs the commands in testdata/inspect.txt, and checks their output and exit codes. In that file, DIR
// stands for a data directory.
func TestInspect(t *testing.T) {
	dir := sampleDataDir(t)
	datadriven.RunTest(t, "testdata/inspect.txt", func(t *testing.T, d *datadriven.TestData) string {
		t.Helper()
		args := strings.Fields(strings.ReplaceAll(d.Input, "DIR", dir))
		for i, a := range args {
			args[i] = strings.ReplaceAll(a, `\1`, "\x01")
		}
		var out, errs bytes.Buffer
		code := Main(t.Context(), nil, args, nil, &out, &errs)
		text := out.String() + errs.String()
		if code != 0 {
			text += fmt.Sprintf("exit code %d\n", code)
		}
		text = strings.ReplaceAll(text, dir, "DIR")
		return volatile.ReplaceAllString(text, "entries N to M")
	})
}

func TestInspectGroups(t *testing.T) {
	dir := sampleDataDir(t)
	code, stdout, stderr := runMain(t, nil, "groups", dir, "-w", "json")
	require.Zero(t, code, stderr)
	var r inspectcmd.GroupsReport
	require.NoError(t, json.Unmarshal([]byte(stdout), &r))
	require.Equal(t, "a", r.Name)
	require.Equal(t, "1.2.3", r.CreatedBy)
	require.Equal(t, []inspectcmd.MemberReport{{ID: r.MemberID, Name: "a", PeerURLs: []string{"http://127.0.0.1:2380"}, ClientURLs: []string{"http://127.0.0.1:2379"}}}, r.Members)
	require.Len(t, r.Groups, 4)
	require.Equal(t, []inspectcmd.RecordReport{{Table: "formats", Version: 1, Records: 1}, {Table: "users", Version: 1, Records: 1}}, r.Groups[0].Records)
	for _, g := range r.Groups {
		require.Equal(t, g.LastIndex, g.AppliedIndex)
		require.Equal(t, []string{r.MemberID}, g.Voters)
	}
	code, stdout, _ = runMain(t, nil, "groups", dir)
	require.Zero(t, code)
	require.Regexp(t, `(?m)^GROUP +APPLIED +TERM +EPOCH +LOG +REVISION +COMPACTED +BYTES +ON DISK +VOTERS +LEARNERS +LAST TERM$`, stdout)
	require.Regexp(t, `(?m)^pods +\d+ .* `+r.MemberID+` +- +2$`, stdout)
	require.Regexp(t, `(?m)^core +users +1 +1$`, stdout)
}

func TestInspectDamage(t *testing.T) {
	dir := sampleDataDir(t)
	tables, err := filepath.Glob(filepath.Join(dir, "state", "*.sst"))
	require.NoError(t, err)
	for _, name := range tables {
		require.NoError(t, os.Truncate(name, 100))
	}
	code, _, stderr := runMain(t, nil, "verify", dir)
	require.Equal(t, exitFailed, code)
	require.Contains(t, stderr, "error: the data directory is damaged: ")
	require.Contains(t, stderr, "pebbledash salvage")
}

// "verify" counts the problems that it does not print.
func TestVerifyCountsUnprintedProblems(t *testing.T) {
	// Each stray row belongs to a different unknown group or table, so each is one problem.
	for database, label := range map[string]string{"state": "damaged: ", "history": "damaged: history: "} {
		t.Run(database, func(t *testing.T) {
			dir := sampleDataDir(t)
			db, err := engine.Open(engine.Config{
				Dir: filepath.Join(dir, database), EnableWAL: database == "history", CacheBytes: 1 << 20, MemTableBytes: 1 << 20,
				Logger: slog.New(slog.DiscardHandler), Fatal: func(err error) { panic(err) },
			})
			require.NoError(t, err)
			for i := range byte(inspectcmd.MaxDamage + 3) {
				require.NoError(t, db.Set(engine.AppendPrefix([]byte{0x80 + i, 0, 'm', 'x'}), nil, engine.NoSync))
			}
			require.NoError(t, errors.Join(db.Flush(), db.Close()))
			code, stdout, stderr := runMain(t, nil, "verify", dir)
			require.Equal(t, exitFailed, code, stderr)
			require.Contains(t, stdout, "\n"+label+"3 more problems are not shown\n")
			require.Equal(t, inspectcmd.MaxDamage+1, strings.Count(stdout, label), stdout)
		})
	}
}

// If a member's log is damaged, "dump" still shows its state, and warns that writes may be missing.
func TestDumpWithDamagedLog(t *testing.T) {
	dir := sampleDataDir(t)
	logs, err := filepath.Glob(filepath.Join(dir, "raft", "*"))
	require.NoError(t, err)
	content, err := os.ReadFile(logs[0])
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(logs[0], bytes.Replace(content, []byte("held"), []byte("lost"), 1), 0o600))
	code, stdout, stderr := runMain(t, nil, "dump", dir, "--prefix=/registry/leases/")
	require.Zero(t, code, stderr)
	require.Contains(t, stdout, "held")
	require.Contains(t, stderr, "the newest writes may be missing")
}

// In the data directory of a stopped member, a multi-group change may have reached only some of its groups. Commands
// that read the directory must name the groups that lack the change.
func TestInspectPartialChange(t *testing.T) {
	const (
		core = 1
		pods = 4
		id   = 1000
	)
	// This decision commits an empty change to the pods group.
	decide := func(b *mvcc.Batch) { require.NoError(t, b.SetDecision(id, []byte{pods, 0})) }
	complete := func(b *mvcc.Batch) { b.SetCompleted(id) }
	for lagging, applied := range map[string]map[mvcc.GroupID]func(*mvcc.Batch){
		"pods": {core: decide},
		"core": {pods: complete},
		"":     {core: decide, pods: complete},
	} {
		dir := sampleDataDir(t)
		db := openState(t, dir)
		for g, apply := range applied {
			store, err := mvcc.Open(db, g)
			require.NoError(t, err)
			b := store.NewBatch()
			apply(b)
			_, err = b.Commit()
			require.NoError(t, err)
		}
		require.NoError(t, errors.Join(db.Flush(), db.Close()))
		for _, args := range [][]string{{"dump", dir}, {"history", dir, "bad"}, {"groups", dir}} {
			code, _, stderr := runMain(t, nil, args...)
			require.Zero(t, code, stderr)
			if lagging == "" {
				require.Empty(t, stderr)
			} else {
				require.Contains(t, stderr, "(missing in: "+lagging+")")
			}
		}
	}
}

// openState opens the state database of a stopped member for writing.
func openState(t *testing.T, dir string) *engine.DB {
	t.Helper()
	db, err := engine.Open(engine.Config{
		Dir: filepath.Join(dir, "state"), CacheBytes: 1 << 20, MemTableBytes: 1 << 20,
		Logger: slog.New(slog.DiscardHandler), Fatal: func(err error) { panic(err) },
	})
	require.NoError(t, err)
	return db
}

// closedPipe is a pipe whose read end is closed.
type closedPipe struct{}

func (closedPipe) Write([]byte) (int, error) {
	return 0, &os.PathError{Op: "write", Path: "/dev/stdout", Err: syscall.EPIPE}
}

func TestInspectBrokenPipe(t *testing.T) {
	dir := sampleDataDir(t)
	for _, args := range [][]string{{"dump", dir}, {"dump", dir, "-w", "table"}, {"history", dir, "bad"}, {"groups", dir}, {"verify", dir}} {
		var errs bytes.Buffer
		require.Zero(t, Main(t.Context(), nil, args, nil, io.Writer(closedPipe{}), &errs), errs.String())
		require.Empty(t, errs.String())
	}
	// Even with a closed pipe, the exit code must report a damaged data directory.
	db := openState(t, dir)
	require.NoError(t, db.Set(engine.AppendPrefix([]byte{0, 9, 'm', 'x'}), nil, engine.NoSync))
	require.NoError(t, db.Flush())
	require.NoError(t, db.Close())
	var errs bytes.Buffer
	require.Equal(t, exitFailed, Main(t.Context(), nil, []string{"verify", dir}, nil, io.Writer(closedPipe{}), &errs))
	require.Contains(t, errs.String(), "is damaged (see above)")
}
