package cli

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"syscall"
	"testing"
	"testing/synctest"

	"github.com/spf13/cobra"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/connect"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/display"
	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/backup"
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

// A command removes its scratch directory if its ssh session ends. A session with a terminal sends SIGHUP, and one
// without closes the command's output.
func TestLostSession(t *testing.T) {
	if dir := os.Getenv(signalHelper); dir != "" {
		ctx := StopOn(context.Background(), os.Interrupt, syscall.SIGTERM)
		err := connect.WithScratch(&cobra.Command{}, dir, 0, func(backup.Scratch, *display.Progress) error {
			fmt.Println("SIGHUP is ignored:", signal.Ignored(syscall.SIGHUP))
			if !signal.Ignored(syscall.SIGHUP) {
				<-ctx.Done()
				<-clock.Real{}.After(duplicateSignalWindow)
				fmt.Println("stopping")
			}
			_, _ = io.Copy(io.Discard, os.Stdin) // Wait until the parent has closed the output.
			_, err := fmt.Println("progress")
			return err
		})
		if errors.Is(err, syscall.EPIPE) {
			syscall.Exit(0) // The testing package would write to the closed output, and it forbids os.Exit(0).
		}
		t.Fatalf("got %v, want EPIPE", err)
	}
	// Handle SIGHUP, so that the children do not ignore it if this test runs under nohup.
	hangups := make(chan os.Signal, 1)
	signal.Notify(hangups, syscall.SIGHUP)
	defer signal.Stop(hangups)
	for _, c := range []struct {
		name, setup string
		// lines is the child's output. The test sends SIGHUP after each line.
		lines []string
	}{
		{"two hangups", "", []string{"SIGHUP is ignored: false", "stopping"}},
		{"nohup", `trap "" HUP;`, []string{"SIGHUP is ignored: true"}},
	} {
		t.Run(c.name, func(t *testing.T) {
			dir := t.TempDir()
			cmd := exec.CommandContext(t.Context(), "/bin/sh", "-c", c.setup+`exec "$@"`, "sh", os.Args[0], "-test.run=^TestLostSession$")
			cmd.Env = append(os.Environ(), signalHelper+"="+dir)
			stdin, err := cmd.StdinPipe()
			require.NoError(t, err)
			stdout, err := cmd.StdoutPipe()
			require.NoError(t, err)
			require.NoError(t, cmd.Start())
			lines := bufio.NewScanner(stdout)
			for _, want := range c.lines {
				require.True(t, lines.Scan(), "the child exited before it printed %q", want)
				require.Equal(t, want, lines.Text())
				require.NoError(t, cmd.Process.Signal(syscall.SIGHUP))
			}
			require.NoError(t, stdout.Close())
			require.NoError(t, stdin.Close())
			require.NoError(t, cmd.Wait())
			left, err := os.ReadDir(dir)
			require.NoError(t, err)
			require.Empty(t, left)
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
