package mishaps

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

func (s *site) requireAllWrites(h *host) {
	s.t.Helper()
	require.NotEmpty(s.t, s.acked)
	require.True(s.t, within(hangTimeout, func() bool { return len(without(s.acked, s.serving()[h])) == 0 }), "%s lacks writes", h.name)
}

func TestRepairTakesThePrefixFromTheCluster(t *testing.T) {
	t.Parallel()
	s := newSite(t, server.PebbledashOnly(t), 3, false)
	s.kill(s.hosts...)
	for _, h := range s.founders {
		s.wipe(h)
		s.start(h, "--etcd-prefix=/team")
	}
	s.awaitAll()
	s.write()
	h := s.hosts[0]
	s.kill(h)
	s.wipe(h)
	s.start(h)
	s.requireAllWrites(h)
}

func TestMembersRecover(t *testing.T) {
	t.Parallel()
	s := newSite(t, server.PebbledashOnly(t), 3, false)
	s.write()
	h := s.hosts[0]
	s.requireAllWrites(h)
	awaitAnswer := func(want string) {
		require.True(t, within(hangTimeout, func() bool {
			out, _ := exec.CommandContext(t.Context(), h.program, "members", "recover", h.volume+"/data/member", h.metrics).CombinedOutput()
			return strings.Contains(string(out), want)
		}), want)
	}
	// A member that waits for its repair is not ready, although its cluster is healthy. This one cannot be reached.
	s.stop(h)
	s.copyAtOnce(h)
	s.flip(h, true, 0.99)
	s.start(h, "--listen-peer-urls="+s.hosts[3].peer)
	awaitAnswer("the others can do without it")
	require.NoFileExists(t, h.volume+"/data/RECOVER")

	s.kill(s.hosts...)
	s.putBack(h)
	s.start(h)
	awaitAnswer("restart this member")
	s.stop(h)
	s.start(h)
	s.requireAllWrites(h)
	require.Len(t, s.members(h), 1)
}

func TestSalvageInPlace(t *testing.T) {
	t.Parallel()
	s := newSite(t, server.PebbledashOnly(t), 1, true)
	h := s.hosts[0]
	s.copyAtOnce(h)
	s.write()
	ids := s.members(h)
	s.stop(h)
	s.copyTree(s.copyOf(h)+"/wal", h.volume+"/wal")
	refusal := func() string {
		s.start(h)
		require.True(t, within(hangTimeout, func() bool { return !h.isRunning() }))
		return h.complaints()
	}
	command := regexp.MustCompile(`salvage --in-place .*`).FindString(refusal())

	// A file in the way interrupts the command.
	blocker := h.volume + "/data/member/stray/before-salvage/raft"
	require.NoError(t, os.MkdirAll(filepath.Dir(blocker), 0o700))
	require.NoError(t, os.WriteFile(blocker, nil, 0o600))
	require.Error(t, exec.CommandContext(t.Context(), h.program, strings.Fields(command)...).Run())
	require.Contains(t, refusal(), "was interrupted; run it again")
	require.NoError(t, os.Remove(blocker))

	s.run(h.program, strings.Fields(command)...)
	s.start(h)
	s.requireAllWrites(h)
	require.Equal(t, ids, s.members(h))
	require.FileExists(t, filepath.Dir(blocker)+"/VERSION")
}
