package member_test

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/member"
)

// A lack of disk space leaves a gap, and the moments before and after it stay exact.
func TestLackOfSpaceLeavesAGap(t *testing.T) { simulate(t, testLackOfSpaceLeavesAGap) }

func testLackOfSpaceLeavesAGap(t *testing.T) {
	disk := &limitedFS{FS: engine.NewMem()}
	disk.freeBytes.Store(1 << 30)
	c := newCluster(t, 1, func(cfg *member.Config) {
		withHistory(cfg)
		cfg.FS = disk
	})
	n := c.nodes[0]
	c.eventually(func() bool { return n.Formats() == group.NewestFormats }, "the level does not rise")
	const (
		changed = "/registry/pods/a/changed"
		gone    = "/registry/pods/a/gone"
	)
	n.put(changed, "first")
	before := n.put(gone, "before")
	n.compact(n.put(changed, "second"))

	disk.freeBytes.Store(100 << 20)
	n.put(changed, "lost")
	n.do(&evaluate.DeleteRange{Key: []byte(gone)})
	after := n.put(changed, "after")
	n.compact(after)
	disk.freeBytes.Store(1 << 30)
	n.compact(n.put(changed, "last"))

	for rev, want := range map[int64][]string{
		before:     {fmt.Sprintf("%s@%d first", changed, before-1), fmt.Sprintf("%s@%d before", gone, before)},
		before + 1: {fmt.Sprintf("%s@%d second", changed, before+1), fmt.Sprintf("%s@%d before", gone, before)},
		after:      {fmt.Sprintf("%s@%d after", changed, after)},
	} {
		at := member.Moment{Revision: rev}
		h, got, err := n.versions(&member.VersionsRequest{Key: []byte("/registry/pods/"), End: []byte("/registry/pods0"), From: at, To: at})
		require.NoError(t, err)
		require.Equal(t, want, got)
		require.Zero(t, h.Start)
		require.Equal(t, after, h.Since, "a reader that knows no gaps must not trust this one")
		require.Len(t, h.Gaps, 1)
		require.Equal(t, []int64{before + 1, after}, []int64{h.Gaps[0].From, h.Gaps[0].To})
	}
}
