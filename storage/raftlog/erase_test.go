package raftlog

import (
	"bytes"
	"errors"
	"io"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"
	"go.etcd.io/raft/v3/raftpb"

	"github.com/pebbledash/pebbledash/storage/engine"
)

// TestErase checks that dropped entries leave no bytes, and that a power failure at any step loses no other entry.
func TestErase(t *testing.T) {
	mem := engine.NewCrashableMem()
	rng := rand.New(rand.NewPCG(1, 0))
	isErasing := false
	var crashes []*engine.MemFS
	f := openFiles(t, engine.WrapFaulty(mem, errorfs.InjectorFunc(func(errorfs.Op) error {
		if isErasing {
			crashes = append(crashes, mem.CrashClone(engine.CrashCloneCfg{UnsyncedDataPercent: 50 * rng.IntN(3), RNG: rng}))
		}
		return nil
	})), 16<<10)
	write(t, f, Change{Group: 1, Restart: &Position{}}, Change{Group: 2, Restart: &Position{}, HardState: []byte("vote")})
	for i := range uint64(20) {
		write(t, f, Change{Group: 1, Entries: []*raftpb.Entry{entry(i+1, 1, strings.Repeat("secret", 500))}})
	}
	write(t, f, Change{Group: 1, Truncate: &Position{20, 1}, Entries: []*raftpb.Entry{entry(21, 1, "kept")}})
	require.Greater(t, len(f.segments), 2, "spare files")
	want := render(t, f)
	isErasing = true
	require.NoError(t, f.Erase())
	isErasing = false
	durable := mem.CrashClone(engine.CrashCloneCfg{})
	require.NoError(t, f.Close())
	names, err := durable.List(testDir)
	require.NoError(t, err)
	for _, name := range names {
		file, err := durable.Open(durable.PathJoin(testDir, name))
		require.NoError(t, err)
		content, err := io.ReadAll(file)
		require.NoError(t, errors.Join(err, file.Close()))
		require.False(t, bytes.Contains(content, []byte("secret")), name)
	}
	require.Greater(t, len(crashes), 10)
	for _, fs := range append(crashes, durable) {
		f := openFiles(t, fs, 16<<10)
		require.Equal(t, want, render(t, f))
		require.NoError(t, f.Close())
	}
}
