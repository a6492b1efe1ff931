package probes

import (
	"path/filepath"
	"slices"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// Members whose log output is blocked still transfer leadership, elect a leader, serve writes, and stop.
func TestClusterWithBlockedLog(t *testing.T) {
	path := filepath.Join(t.TempDir(), "pipe")
	require.NoError(t, syscall.Mkfifo(path, 0o600))
	pipe, err := syscall.Open(path, syscall.O_RDWR|syscall.O_NONBLOCK|syscall.O_CLOEXEC, 0)
	require.NoError(t, err)
	defer syscall.Close(pipe)
	c := newCluster(t, 3, "--log-outputs=stderr,"+path)
	if c.program.Target != server.Pebbledash {
		t.Skip("etcd waits for its log output")
	}
	for err == nil {
		_, err = syscall.Write(pipe, []byte{0})
	}
	require.ErrorIs(t, err, syscall.EAGAIN, "the pipe must be full")

	// The transfer is retried, because a busy machine may cause an election.
	c.waitUntil(c.members[0], func() bool {
		leader, follower := c.leaderAndFollower()
		_, err := leader.client.MoveLeader(c.ctx, c.status(follower).Header.MemberId)
		return err == nil
	})
	leader, _ := c.leaderAndFollower()
	require.NoError(t, leader.Kill())
	survivors := slices.DeleteFunc(slices.Clone(c.members), func(m *member) bool { return m == leader })
	for _, m := range survivors {
		c.put(m, 1)
		c.waitUntil(m, func() bool { return m.probe(c.ctx, "/readyz") == statusOK })
	}
	state, err := survivors[0].Stop()
	require.NoError(t, err)
	require.True(t, state.Success())
	require.NotContains(t, survivors[0].LogTail(), `"stopped"`, "the log must have been blocked")
	require.NoError(t, survivors[1].Kill())
}
