package convert

import (
	"os"
	"sync/atomic"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/etcddir"
)

// smallDisk reports a given amount of free space.
type smallDisk struct {
	engine.FS
	freeBytes atomic.Uint64
}

func (d *smallDisk) GetDiskUsage(string) (vfs.DiskUsage, error) {
	return vfs.DiskUsage{AvailBytes: d.freeBytes.Load(), TotalBytes: 1 << 40}, nil
}

// The dry run and the real run refuse for the same reason, at any member, and before a member stops serving.
func TestRevertChecksEveryMemberFirst(t *testing.T) {
	t.Parallel()
	nodes, _ := newEtcdCluster(t, 2)
	disk := new(smallDisk)
	disk.freeBytes.Store(1 << 40)
	nodes[1].disk = disk
	for _, n := range nodes {
		defer n.start()()
	}
	for _, n := range nodes {
		n.put()
	}
	var plan RevertResult
	nodes[0].await(func() bool {
		var err error
		plan, err = Folder{DataDir: nodes[0].DataDir}.PlanRevert(t.Context(), hastyClock{})
		return err == nil && len(plan.Unchecked) == 0 // The other member might not be watching yet.
	})

	disk.freeBytes.Store(SpareBytes + uint64(plan.DatabaseBytes) - 1)
	for _, n := range nodes {
		f := Folder{DataDir: n.DataDir}
		serving := n.serving.Load()
		dryErr := f.TryRevert(t.Context(), hastyClock{})
		require.ErrorContains(t, dryErr, nodes[1].address+" cannot take part: no space left")
		require.EqualError(t, f.Revert(t.Context(), hastyClock{}, func(string) {}), dryErr.Error())
		require.Same(t, serving, n.serving.Load())
	}

	disk.freeBytes.Store(SpareBytes + 2*uint64(plan.DatabaseBytes))
	f := Folder{DataDir: nodes[0].DataDir}
	require.NoError(t, f.Revert(t.Context(), hastyClock{}, func(string) {}))
	res, err := f.RevertResult()
	require.NoError(t, err)
	require.Equal(t, plan.DatabaseBytes, res.DatabaseBytes)
	db, err := os.Stat(f.path(etcddir.DatabaseName))
	require.NoError(t, err)
	require.InDelta(t, db.Size(), res.DatabaseBytes, 64<<10)
}
