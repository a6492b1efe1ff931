package manifests

import (
	"bufio"
	"context"
	"fmt"
	"math/rand/v2"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// TestClusterScript runs the script behind "make cluster", and opens the console URL that it prints.
func TestClusterScript(t *testing.T) {
	if _, err := os.Stat(root + "/../bin/pebbledash"); err != nil {
		t.Skip("there is no bin/pebbledash; make build makes it")
	}
	ctx, stop := context.WithTimeout(t.Context(), 2*time.Minute)
	defer stop()
	cmd := exec.CommandContext(ctx, root+"/cluster.sh")
	cmd.Env = append(os.Environ(), "DATA="+t.TempDir(), fmt.Sprintf("ADDRESS=127.%d.%d.1", 1+rand.IntN(254), rand.IntN(256)))
	cmd.Stderr = t.Output()
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) }
	out, err := cmd.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	t.Cleanup(func() { require.ErrorIs(t, cmd.Wait(), context.Canceled) })

	url, printed := "", false
	for lines := bufio.NewScanner(out); !printed && lines.Scan(); {
		url, printed = strings.CutPrefix(lines.Text(), "console: ")
	}
	require.True(t, printed, "the script did not print the console's URL")
	answer, err := http.Get(url)
	require.NoError(t, err)
	require.NoError(t, answer.Body.Close())
	require.Equal(t, http.StatusOK, answer.StatusCode)
}
