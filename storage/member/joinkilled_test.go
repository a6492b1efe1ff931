package member_test

import (
	"errors"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/member"
)

// halfRemoved is a file system that simulates a crash during the removal of the raft log database: only Pebble's
// marker files remain.
type halfRemoved struct{ engine.FS }

func (h halfRemoved) RemoveAll(dir string) error {
	if dir != "data/log" {
		return h.FS.RemoveAll(dir)
	}
	names, err := h.List(dir)
	for _, name := range names {
		if !strings.HasPrefix(name, "marker.") {
			err = errors.Join(err, h.Remove(h.PathJoin(dir, name)))
		}
	}
	if len(names) > 0 {
		err = errors.Join(err, errors.New("killed"))
	}
	return err
}

// TestJoinIsKilled: a joining member that is killed during its first start can start again.
func TestJoinIsKilled(t *testing.T) {
	killed := false
	c := newCluster(t, 1, func(cfg *member.Config) {
		if killed {
			cfg.FS = halfRemoved{cfg.FS}
		}
	})
	n := c.add(true)
	_, _, err := c.nodes[0].MemberAdd(t.Context(), []string{n.url}, true)
	require.NoError(t, err)
	killed = true
	if err := n.open(); err != nil {
		require.ErrorContains(t, err, "killed")
		_ = n.listener.Close()
		n.Member, n.listener = nil, nil
		killed = false
		require.NoError(t, n.open())
	}
	n.ready()
}
