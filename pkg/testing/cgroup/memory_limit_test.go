package cgroup

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestMemoryLimit(t *testing.T) {
	l, err := NewMemoryLimit("pebbledash-test-", 64<<20)
	if err != nil {
		t.Skipf("needs a control group: %v", err)
	}
	script := filepath.Join(t.TempDir(), "script")
	require.NoError(t, l.WriteScript(script, "cat"))
	cmd := exec.CommandContext(t.Context(), script, "/proc/self/cgroup")
	groups, err := cmd.Output()
	require.NoError(t, err)
	dir := l.DirOf(cmd.Process.Pid)
	require.Contains(t, string(groups), filepath.Base(dir)+"\n")
	limit, err := os.ReadFile(filepath.Join(dir, l.file))
	require.NoError(t, err)
	require.Equal(t, "67108864\n", string(limit))

	require.NoError(t, l.Remove())
	require.NoDirExists(t, dir)
	require.NoDirExists(t, l.trial.Dir)
}
