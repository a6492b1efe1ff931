package display

import (
	"bufio"
	"bytes"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/spf13/cobra"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/terminal"
	"github.com/pebbledash/pebbledash/pkg/testing/pty"
)

func TestPager(t *testing.T) {
	screen, terminal := pty.Open(t)
	lines := bufio.NewReader(screen)
	cmd := &cobra.Command{}
	cmd.SetContext(t.Context())
	cmd.SetErr(io.Discard)
	write := func(out io.Writer) error {
		return WriteDiff(out, "+new\n", IsColoured(cmd.OutOrStdout(), nil))
	}
	for _, c := range []struct {
		name, want string
		environ    []string
	}{
		{"a pager", "paged \x1b[32m+new\x1b[0m\r\n", []string{"PAGER=sed 's/^/paged /'"}},
		{"its settings", "FRX\r\n", []string{`PAGER=cat >/dev/null; echo $LESS`}},
		{"none", "\x1b[32m+new\x1b[0m\r\n", []string{"PAGER=cat"}},
		{"an empty PAGER", "\x1b[32m+new\x1b[0m\r\n", []string{"PAGER="}},
	} {
		cmd.SetOut(terminal)
		require.NoError(t, Output(cmd, c.environ, write), c.name)
		got, err := lines.ReadString('\n')
		require.NoError(t, err)
		require.Equal(t, c.want, got, c.name)
	}
	require.ErrorContains(t, Output(cmd, []string{"PAGER=/there/is/none"}, write), "PAGER=cat to disable paging")
	// The user quits the pager early.
	require.NoError(t, Output(cmd, []string{"PAGER=exit"}, func(out io.Writer) error {
		_, err := out.Write(make([]byte, 1<<20))
		return err
	}))
	for _, plain := range []string{"NO_COLOR=1", "TERM=dumb"} {
		require.False(t, IsColoured(terminal, []string{plain}))
	}

	// If the output is not a terminal, PAGER is ignored.
	var out bytes.Buffer
	cmd.SetOut(&out)
	require.NoError(t, Output(cmd, []string{"PAGER=/there/is/none"}, write))
	require.Equal(t, "+new\n", out.String())
}

// A command can read a stream while it writes its output. It must not wait for the reader of the output, because a
// member ends a call whose client stops reading.
func TestOutputDoesNotWaitForReader(t *testing.T) {
	screen, terminal := pty.Open(t)
	cmd := &cobra.Command{}
	cmd.SetContext(t.Context())
	text := bytes.Repeat([]byte("x"), 2<<20) // more than a pipe holds

	// This pager reads its input only if the command has written all of it.
	done := filepath.Join(t.TempDir(), "done")
	environ := []string{"DONE=" + done, `PAGER=if test -e "$DONE"; then wc -c; else echo incomplete; fi`}
	cmd.SetOut(terminal)
	require.NoError(t, Output(cmd, environ, func(out io.Writer) error {
		if _, err := out.Write(text); err != nil {
			return err
		}
		return os.WriteFile(done, nil, 0o600)
	}))
	got, err := bufio.NewReader(screen).ReadString('\n')
	require.NoError(t, err)
	require.Equal(t, strconv.Itoa(len(text)), strings.TrimSpace(got))

	// The same holds for "pebbledash ... | less". The text before an error is printed too.
	var pipe bytes.Buffer
	cmd.SetOut(&pipe)
	require.ErrorIs(t, Output(cmd, nil, func(out io.Writer) error {
		_, err := out.Write(text)
		require.NoError(t, err)
		require.Zero(t, pipe.Len())
		return io.ErrUnexpectedEOF
	}), io.ErrUnexpectedEOF)
	require.Equal(t, len(text), pipe.Len())
}

// A broken pipe is harmless only if it comes from writing the output.
func TestBrokenPipe(t *testing.T) {
	require.ErrorIs(t, WriteBuffered(io.Discard, func(*terminal.Writer) error { return syscall.EPIPE }), syscall.EPIPE)

	r, w, err := os.Pipe()
	require.NoError(t, err)
	require.NoError(t, r.Close())
	for _, size := range []int{1, 1 << 20} {
		require.NoError(t, WriteBuffered(w, func(out *terminal.Writer) error {
			_, err := out.Write(bytes.Repeat([]byte("x"), size))
			return err
		}))
	}
	cmd := &cobra.Command{}
	cmd.SetOut(w)
	for _, want := range []error{nil, syscall.EPIPE} {
		require.Equal(t, want, Output(cmd, nil, func(out io.Writer) error {
			fmt.Fprintln(out, "text")
			return want
		}))
	}
	require.NoError(t, w.Close())
}
