package subprocess

import (
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestStopKillsAfterTimeout(t *testing.T) {
	cmd := exec.Command("/bin/sh", "-c", "trap '' TERM; echo ready; exec sleep 600")
	out, in := io.Pipe()
	cmd.Stdout = in
	p, err := Start("sleeper", cmd, filepath.Join(t.TempDir(), "log"))
	require.NoError(t, err)
	_, err = io.ReadFull(out, make([]byte, len("ready\n")))
	require.NoError(t, err)
	require.NoError(t, p.CheckRunning())
	require.ErrorIs(t, p.Stop(time.Millisecond), ErrNoExit)
	require.EqualError(t, p.CheckRunning(), "sleeper exited unexpectedly (signal: killed); last log lines:\nready\n")
}

func TestLogTail(t *testing.T) {
	path := filepath.Join(t.TempDir(), "log")
	for line, want := range map[string]int{"\n": minTailBytes, strings.Repeat("x", 200) + "\n": minTailLines} {
		require.NoError(t, os.WriteFile(path, []byte(strings.Repeat(line, 2*want)), 0o600))
		require.Equal(t, strings.Repeat(line, want), LogTail(path))
	}
}
