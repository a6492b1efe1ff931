package manifests

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestClusterScript runs the script behind "make cluster", and opens the console URL that it prints. The script must
// start the same cluster again, and refuse another number of members.
func TestClusterScript(t *testing.T) {
	if _, err := os.Stat(root + "/../bin/pebbledash"); err != nil {
		t.Skip("there is no bin/pebbledash; make build makes it")
	}
	ctx, stop := context.WithTimeout(t.Context(), testTimeout)
	defer stop()
	env := append(os.Environ(), "DATA="+t.TempDir(), fmt.Sprintf("ADDRESS=127.%d.%d.1", 1+rand.IntN(254), rand.IntN(256)))
	script := func(vars ...string) *exec.Cmd {
		cmd := exec.CommandContext(ctx, root+"/cluster.sh")
		cmd.Env = slices.Concat(env, vars)
		cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) }
		return cmd
	}
	openConsole := func() {
		cmd := script()
		cmd.Stderr = t.Output()
		out, err := cmd.StdoutPipe()
		require.NoError(t, err)
		require.NoError(t, cmd.Start())
		defer func() { require.NoError(t, errors.Join(cmd.Cancel(), cmd.Wait())) }()

		url := ""
		printed := false
		for lines := bufio.NewScanner(out); !printed && lines.Scan(); {
			url, printed = strings.CutPrefix(lines.Text(), "console: ")
		}
		require.True(t, printed, "the script did not print the console's URL")
		answer, err := http.Get(url)
		require.NoError(t, err)
		require.NoError(t, answer.Body.Close())
		require.Equal(t, http.StatusOK, answer.StatusCode)
	}

	openConsole()
	for _, members := range []string{"MEMBERS=1", "MEMBERS=5"} {
		out, err := script(members).CombinedOutput()
		require.Error(t, err, members)
		require.Contains(t, string(out), "set MEMBERS=3", members)
	}
	openConsole()
}
