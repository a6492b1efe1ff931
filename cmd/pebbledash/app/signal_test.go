package app

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"os/exec"
	"syscall"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/clock"
)

const signalHelper = "PEBBLEDASH_TEST_SIGNAL_HELPER"

// TestSignals sends two signals to a child process that uses StopOn. The first signal cancels the context, and the
// second ends the process.
func TestSignals(t *testing.T) {
	if os.Getenv(signalHelper) != "" {
		ctx := StopOn(context.Background(), os.Interrupt, syscall.SIGTERM)
		fmt.Println("waiting")
		<-ctx.Done()
		<-clock.Real{}.After(duplicateSignalWindow)
		fmt.Println("stopping")
		select {} // Simulate a shutdown that hangs.
	}
	for _, sig := range []os.Signal{os.Interrupt, syscall.SIGTERM} {
		t.Run(sig.String(), func(t *testing.T) {
			cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^TestSignals$")
			cmd.Env = append(os.Environ(), signalHelper+"=1")
			stdout, err := cmd.StdoutPipe()
			require.NoError(t, err)
			require.NoError(t, cmd.Start())
			lines := bufio.NewScanner(stdout)
			for _, want := range []string{"waiting", "stopping"} {
				require.True(t, lines.Scan())
				require.Equal(t, want, lines.Text())
				require.NoError(t, cmd.Process.Signal(sig))
			}
			require.False(t, lines.Scan())
			require.Error(t, cmd.Wait())
			require.Equal(t, exitFailed, cmd.ProcessState.ExitCode())
		})
	}
}

// A signal that is delivered twice does not cut the shutdown short.
func TestDuplicateSignal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := make(chan os.Signal, 2)
		c <- syscall.SIGTERM
		c <- syscall.SIGTERM
		close(c)
		stopped := false
		handleSignals(c, func() { stopped = true }, func() { t.Error("the process exits") })
		require.True(t, stopped)
	})
}
