package raftlog

import (
	"sync"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"
	"go.etcd.io/raft/v3/raftpb"

	"github.com/pebbledash/pebbledash/storage/engine"
)

// Writes go on while the mark's disk stands still. The stored mark lags meanwhile, and a close brings it up to date.
func TestMarkInBackground(t *testing.T) {
	const path = "SYNCED"
	var frozen sync.Mutex
	mem := engine.NewMem()
	fs := engine.WrapFaulty(mem, errorfs.InjectorFunc(func(op errorfs.Op) error {
		if op.Path == path && op.Kind == errorfs.OpFileWriteAt {
			frozen.Lock()
			defer frozen.Unlock()
		}
		return nil
	}))
	require.NoError(t, fs.MkdirAll(testDir, 0o700))
	f, err := Open(Config{Dir: testDir, FS: fs, MarkPath: path, Fatal: func(err error) { t.Error(err) }})
	require.NoError(t, err)
	f.StoreMarkInBackground()

	frozen.Lock()
	for index := range uint64(10) {
		write(t, f, Change{Group: 1, Entries: []*raftpb.Entry{entry(index+1, 1, "data")}})
	}
	stored, err := ReadMark(mem, path)
	require.NoError(t, err)
	require.True(t, stored.Before(f.Mark()))
	frozen.Unlock()

	require.NoError(t, f.Close())
	stored, err = ReadMark(mem, path)
	require.NoError(t, err)
	require.Equal(t, f.Mark(), stored)
}
