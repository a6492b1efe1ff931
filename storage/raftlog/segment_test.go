package raftlog

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/raft/v3/raftpb"

	"github.com/pebbledash/pebbledash/storage/engine"
)

// Zeros ahead of a storm's records would double the bytes that the log writes. A lease between them must not cause any.
func TestStormIsNotPreallocated(t *testing.T) {
	f := openFiles(t, engine.NewMem(), DefaultSegmentBytes)
	defer f.Close()
	write(t, f, Change{Restart: &Position{}})
	index := uint64(0)
	add := func(bytes int) (zeros int64) {
		index++
		write(t, f, Change{Entries: []*raftpb.Entry{entry(index, 1, strings.Repeat("x", bytes))}})
		return f.newest().size - f.newest().end
	}
	add(preallocateBytes)
	for range 20 {
		require.Zero(t, add(32<<10))
		require.Zero(t, add(500))
	}
	for range 10 {
		add(500)
	}
	require.Positive(t, add(500))
}
