package display

import (
	"bufio"
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"unicode"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/subcommand"
	"github.com/pebbledash/pebbledash/pkg/terminal"
)

// IsTerminal reports whether the stream is a terminal.
func IsTerminal(out io.Writer) bool {
	f, ok := terminal.Raw(out).(*os.File)
	return ok && term.IsTerminal(int(f.Fd()))
}

// pagerOf returns the shell command of the user's pager, or "".
func pagerOf(environ []string) string {
	kind, _ := subcommand.LookupEnv(environ, "TERM")
	pager, isSet := subcommand.LookupEnv(environ, "PAGER")
	if _, err := exec.LookPath("less"); !isSet && err == nil && kind != "dumb" {
		return "less"
	}
	return pager
}

// IsColoured reports whether the writer is a terminal with colours enabled.
func IsColoured(out io.Writer, environ []string) bool {
	noColour, _ := subcommand.LookupEnv(environ, "NO_COLOR")
	kind, _ := subcommand.LookupEnv(environ, "TERM")
	return IsTerminal(out) && noColour == "" && kind != "dumb"
}

// ANSI colours.
const (
	Red        = "31"
	Green      = "32"
	cyan       = "36"
	uncoloured = "0"
)

func style(code string) string { return "\x1b[" + code + "m" }

// Colour returns the text in the given colour.
func Colour(text, code string) string {
	if code == "" {
		return text
	}
	return style(code) + text + style(uncoloured)
}

// Output calls the given function to print the command's output. The function's writer escapes control characters. On a
// terminal, the text is shown in a pager. It is not an error if the program that reads the text exits early, as "head"
// does.
//
// The text is collected in memory first, because a member ends a stream that is not read while the pager waits for the
// user. Use WriteBuffered for output that might not fit in memory.
func Output(cmd *cobra.Command, environ []string, write func(io.Writer) error) error {
	to := terminal.Raw(cmd.OutOrStdout())
	var text bytes.Buffer
	out := &terminal.Writer{To: &text}
	if IsColoured(to, environ) {
		out.Allowed = []string{style(Red), style(Green), style(cyan), style(uncoloured)}
	}
	err := write(out)
	if pager := pagerOf(environ); IsTerminal(to) && pager != "" && pager != "cat" {
		return cmp.Or(err, page(cmd, pager, environ, &text))
	}
	if _, printErr := text.WriteTo(to); !errors.Is(printErr, syscall.EPIPE) {
		return cmp.Or(err, printErr)
	}
	return err
}

// WriteBuffered runs a function that writes, and buffers its output.
func WriteBuffered(w io.Writer, write func(*terminal.Writer) error) error {
	out := bufio.NewWriterSize(terminal.Raw(w), 64<<10)
	err := write(&terminal.Writer{To: out})
	// Ignore a broken output pipe, as in "pebbledash ... | head". Detect it with Flush, which fails if any write to the
	// output has failed. Checking err is not enough, because the connection to the server can also return EPIPE.
	flushErr := out.Flush()
	if errors.Is(flushErr, syscall.EPIPE) && (err == nil || errors.Is(err, syscall.EPIPE)) {
		return nil
	}
	return cmp.Or(err, flushErr)
}

// page shows the text in a pager. It returns when the user quits the pager, or when cmd's context is cancelled.
func page(cmd *cobra.Command, shellCommand string, environ []string, text io.Reader) error {
	if _, isSet := subcommand.LookupEnv(environ, "LESS"); !isSet {
		// FRX tells "less" to exit if the text fits the screen (F), show colours (R), and not clear the screen (X).
		environ = append(slices.Clone(environ), "LESS=FRX")
	}
	pager := exec.CommandContext(cmd.Context(), "/bin/sh", "-c", shellCommand)
	// Send SIGTERM instead of SIGKILL, so that the pager can restore the terminal.
	pager.Cancel = func() error { return pager.Process.Signal(syscall.SIGTERM) }
	pager.Env = environ
	pager.Stdout = terminal.Raw(cmd.OutOrStdout())
	pager.Stderr = terminal.Raw(cmd.ErrOrStderr())
	pager.Stdin = text
	if err := pager.Start(); err != nil {
		return fmt.Errorf("pager: %w", err)
	}
	return pagerError(shellCommand, pager.Wait())
}

// pagerError returns an error only if the pager does not exist (exit code 127). It ignores other exit codes.
func pagerError(name string, err error) error {
	const notFound = 127
	if exit, ok := errors.AsType[*exec.ExitError](err); ok && exit.ExitCode() == notFound {
		return fmt.Errorf("cannot find the pager %q: set PAGER to another pager, or set PAGER=cat to disable paging", name)
	}
	return nil
}

// WriteDiff writes a diff, escaped and perhaps coloured.
func WriteDiff(out io.Writer, text string, coloured bool) error {
	for line := range strings.Lines(text) {
		if _, err := io.WriteString(out, diffLine(line, coloured)); err != nil {
			return err
		}
	}
	return nil
}

// diffLine escapes and colours a line of a diff.
func diffLine(line string, coloured bool) string {
	// Escape control characters, so that stored text cannot control the terminal.
	if text := strings.TrimSuffix(line, "\n"); strings.ContainsFunc(text, func(r rune) bool { return r != '\t' && unicode.IsControl(r) }) {
		line = text[:1] + terminal.EscapeLine(text[1:]) + "\n"
	}
	if !coloured {
		return line
	}
	return Colour(strings.TrimSuffix(line, "\n"), map[byte]string{'-': Red, '+': Green, '@': cyan}[line[0]]) + "\n"
}
