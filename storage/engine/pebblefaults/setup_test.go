package pebblefaults

import (
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/cockroachkvs"
	"github.com/cockroachdb/pebble/v2/objstorage/objstorageprovider"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"
)

// requireFault fails the test unless the fault has shown.
func requireFault(t *testing.T, hasShown bool, workaround string) {
	t.Helper()
	if !hasShown {
		t.Fatalf("Pebble has mended the fault of %s: in storage/engine, remove %s", t.Name(), workaround)
	}
}

// requireCrash calls provoke in a new process. It fails the test unless that process dies with the given message.
func requireCrash(t *testing.T, message, workaround string, provoke func()) {
	t.Helper()
	const childVariable = "PEBBLEDASH_TEST_PROVOKE_CRASH"
	if os.Getenv(childVariable) != "" {
		provoke()
		return
	}
	child := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$", "-test.timeout=1m")
	child.Env = append(os.Environ(), childVariable+"=1")
	output, err := child.CombinedOutput()
	requireFault(t, err != nil, workaround)
	require.Contains(t, string(output), message, "the process has failed in another way")
}

// quietLogger drops Pebble's messages. Its Fatalf panics.
type quietLogger struct{}

func (quietLogger) Infof(string, ...any)              {}
func (quietLogger) Errorf(string, ...any)             {}
func (quietLogger) Fatalf(format string, args ...any) { panic(fmt.Sprintf(format, args...)) }

// blobValue is long enough to go to a blob file.
var blobValue = strings.Repeat("v", 100)

// options selects the formats of storage/engine. Tables are read only on demand, and no block is cached.
func options(fs vfs.FS) *pebble.Options {
	opts := &pebble.Options{
		FS:                          fs,
		FormatMajorVersion:          pebble.FormatValueSeparation,
		Comparer:                    &cockroachkvs.Comparer,
		KeySchema:                   cockroachkvs.KeySchema.Name,
		KeySchemas:                  sstable.MakeKeySchemas(&cockroachkvs.KeySchema),
		CacheSize:                   1,
		DisableAutomaticCompactions: true,
		DisableTableStats:           true,
		Logger:                      quietLogger{},
		EventListener:               &pebble.EventListener{DataCorruption: func(pebble.DataCorruptionInfo) {}},
	}
	opts.Experimental.ValueSeparationPolicy = func() pebble.ValueSeparationPolicy {
		return pebble.ValueSeparationPolicy{
			Enabled: true, MinimumSize: len(blobValue), MaxBlobReferenceDepth: 10, RewriteMinimumAge: time.Hour, TargetGarbageRatio: 1,
		}
	}
	opts.EnsureDefaults()
	for i := range opts.Levels {
		opts.Levels[i].Compression = func() *sstable.CompressionProfile { return sstable.NoCompression }
	}
	return opts
}

func open(t *testing.T, opts *pebble.Options) *pebble.DB {
	t.Helper()
	db, err := pebble.Open("db", opts)
	require.NoError(t, err)
	return db
}

// key returns a key without a version.
func key(name string) []byte { return version(name, 0) }

func version(name string, number uint64) []byte {
	return cockroachkvs.EncodeMVCCKey(nil, []byte(name), number, 0)
}

// flush writes one table, in which all keys have the same value.
func flush(t *testing.T, db *pebble.DB, value string, keys ...[]byte) {
	t.Helper()
	for _, k := range keys {
		require.NoError(t, db.Set(k, []byte(value), pebble.NoSync))
	}
	require.NoError(t, db.Flush())
}

// closedWithBlob returns a closed database, which has the value of the key "a" in a blob file.
func closedWithBlob(t *testing.T) vfs.FS {
	t.Helper()
	fs := vfs.NewMem()
	db := open(t, options(fs))
	flush(t, db, blobValue, key("a"))
	require.NoError(t, db.Close())
	return fs
}

// writeTable writes a table for ingestion, in which all keys have the same value.
func writeTable(t *testing.T, fs vfs.FS, path, value string, keys ...[]byte) {
	t.Helper()
	f, err := fs.Create(path, vfs.WriteCategoryUnspecified)
	require.NoError(t, err)
	opts := options(fs)
	w := sstable.NewWriter(objstorageprovider.NewFileWritable(f), opts.MakeWriterOptions(0, opts.FormatMajorVersion.MaxTableFormat()))
	for _, k := range keys {
		require.NoError(t, w.Set(k, []byte(value)))
	}
	require.NoError(t, w.Close())
}

// values returns the values of all rows.
func values(t *testing.T, db *pebble.DB) (all []string) {
	t.Helper()
	it, err := db.NewIter(nil)
	require.NoError(t, err)
	for it.First(); it.Valid(); it.Next() {
		all = append(all, string(it.Value()))
	}
	require.NoError(t, it.Close())
	return all
}

// failingFS fails one operation.
type failingFS struct {
	vfs.FS
	// countdown counts the matching operations. The one that brings it to zero fails.
	countdown atomic.Int64
}

// newFailingFS returns a failingFS that matches the operations of one kind on the paths with a suffix.
func newFailingFS(inner vfs.FS, kind errorfs.OpKind, suffix string) *failingFS {
	fs := new(failingFS)
	fs.FS = errorfs.Wrap(inner, errorfs.InjectorFunc(func(op errorfs.Op) error {
		if op.Kind == kind && strings.HasSuffix(op.Path, suffix) && fs.countdown.Add(-1) == 0 {
			return errorfs.ErrInjected
		}
		return nil
	}))
	return fs
}

// find returns the path of the database's only file whose name contains part.
func find(t *testing.T, fs vfs.FS, part string) string {
	t.Helper()
	names, err := fs.List("db")
	require.NoError(t, err)
	var paths []string
	for _, name := range names {
		if strings.Contains(name, part) && !strings.HasPrefix(name, "marker.") {
			paths = append(paths, fs.PathJoin("db", name))
		}
	}
	require.Len(t, paths, 1)
	return paths[0]
}

func readFile(t *testing.T, fs vfs.FS, path string) []byte {
	t.Helper()
	f, err := fs.Open(path)
	require.NoError(t, err)
	defer f.Close()
	content, err := io.ReadAll(f)
	require.NoError(t, err)
	return content
}

func writeFile(t *testing.T, fs vfs.FS, path string, content []byte) {
	t.Helper()
	f, err := fs.Create(path, vfs.WriteCategoryUnspecified)
	require.NoError(t, err)
	_, err = f.Write(content)
	require.NoError(t, err)
	require.NoError(t, f.Close())
}

// flipByte damages a file. A negative offset counts from its end.
func flipByte(t *testing.T, fs vfs.FS, path string, offset int) {
	t.Helper()
	content := readFile(t, fs, path)
	if offset < 0 {
		offset += len(content)
	}
	content[offset] ^= 0xff
	writeFile(t, fs, path, content)
}
