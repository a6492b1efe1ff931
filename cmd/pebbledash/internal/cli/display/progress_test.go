package display

import (
	"bufio"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/pebbledash/pebbledash/pkg/testing/pty"
)

// TestBarFitsTerminal checks that a progress bar never wraps, and that erase leaves an empty line.
func TestBarFitsTerminal(t *testing.T) {
	const text = "backup:  50% 500 MB of 1.0 GB, 100 MB/s, 500 MB new"
	screen, terminal := pty.Open(t)
	lines := bufio.NewReader(screen)
	for columns, want := range map[uint16]string{
		120: "[===============               ] " + text,
		80:  "[============            ] " + text,
		60:  text,
		30:  text[:29],
	} {
		require.NoError(t, unix.IoctlSetWinsize(int(terminal.Fd()), unix.TIOCSWINSZ, &unix.Winsize{Col: columns, Row: 24}))
		line := NewLiveLine(terminal)
		line.Show(time.Now(), 0.5, text)
		line.Erase()
		line.End()
		fmt.Fprintln(terminal, "result")
		got, err := lines.ReadString('\n')
		require.NoError(t, err)
		require.Equal(t, "\r"+want+"\x1b[K\r\x1b[Kresult\r\n", got, "%d columns", columns)
	}
}

// A long status text wraps over several rows of the terminal. The next status must erase all of these rows.
func TestWrappedStatus(t *testing.T) {
	screen, terminal := pty.Open(t)
	require.NoError(t, unix.IoctlSetWinsize(int(terminal.Fd()), unix.TIOCSWINSZ, &unix.Winsize{Col: 10, Row: 24}))
	line := NewLiveLine(terminal)
	line.Show(time.Now(), -1, "this takes three rows")
	line.Show(time.Now(), -1, "one row")
	line.Show(time.Now(), -1, "done")
	line.End()
	got, err := bufio.NewReader(screen).ReadString('\n')
	require.NoError(t, err)
	require.Equal(t, "\rthis takes three rows\x1b[K"+"\r\x1b[2A\x1b[Jone row\x1b[K"+"\rdone\x1b[K\r\n", got)
}

func TestObjectBarErasesWrappedRows(t *testing.T) {
	screen, terminal := pty.Open(t)
	require.NoError(t, unix.IoctlSetWinsize(int(terminal.Fd()), unix.TIOCSWINSZ, &unix.Winsize{Col: 10, Row: 24}))
	bar := NewObjectBar(terminal)
	bar.Set("reading", 7, 0)
	bar.Erase()
	fmt.Fprintln(terminal, "result")
	got, err := bufio.NewReader(screen).ReadString('\n')
	require.NoError(t, err)
	require.Equal(t, "\rreading: 7 objects\x1b[K"+"\r\x1b[1A\x1b[J\x1b[Kresult\r\n", got)
}
