package connect

import (
	"context"
	"io"
	"testing"
	"time"

	"github.com/spf13/cobra"
	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/subcommand"
	"github.com/pebbledash/pebbledash/pkg/testing/pty"
)

// The prompt ends with a password or with Ctrl-C. Either way, the terminal echoes again.
func TestPasswordPrompt(t *testing.T) {
	keyboard, terminal := pty.Open(t)
	echoes := func() bool {
		state, err := unix.IoctlGetTermios(int(terminal.Fd()), unix.TCGETS)
		return err == nil && state.Lflag&unix.ECHO != 0
	}
	ctx, interrupt := context.WithCancel(t.Context())
	defer interrupt()
	cmd := &cobra.Command{}
	cmd.SetContext(ctx)
	cmd.SetIn(terminal)
	cmd.SetErr(io.Discard)
	var password string
	prompt := func(answer func()) (err error) {
		done := make(chan error, 1)
		go func() {
			cfg, err := (&ClientFlags{user: "root", dialTimeout: time.Second}).Config(cmd, nil)
			password = cfg.Password
			done <- err
		}()
		require.Eventually(t, func() bool { return !echoes() }, time.Minute, time.Millisecond)
		answer()
		select {
		case err = <-done:
		case <-time.After(time.Minute):
			t.Fatal("the prompt hangs")
		}
		require.True(t, echoes())
		return err
	}
	require.NoError(t, prompt(func() { _, _ = keyboard.WriteString("secret\n") }))
	require.Equal(t, "secret", password)
	require.ErrorIs(t, prompt(interrupt), context.Canceled)
}

func TestDialTimeoutMustBePositive(t *testing.T) {
	for _, timeout := range []time.Duration{0, -time.Second} {
		_, err := (&ClientFlags{dialTimeout: timeout}).Config(&cobra.Command{}, nil)
		require.ErrorAs(t, err, new(subcommand.UsageError))
	}
}
