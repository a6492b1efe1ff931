//go:build linux

package about

import (
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"text/tabwriter"
	"time"

	"golang.org/x/sys/unix"
)

// About is the description of a run.
type About struct {
	Began time.Time
	Rows  [][2]string
}

// New starts the description of a run. The command line should come from [Command].
func New(commit, command string) *About {
	a := &About{Began: time.Now()}
	a.Add("date", "%s", a.Began.Format("2006-01-02 15:04 MST"))
	a.Add("commit", "%s", commit)
	a.Add("command", "%s", command)
	return a
}

// Add adds a row.
func (a *About) Add(label, format string, args ...any) {
	a.Rows = append(a.Rows, [2]string{label, fmt.Sprintf(format, args...)})
}

// Machine adds the description of the machine.
func (a *About) Machine() {
	a.Add("machine", "%d × %s, %d MiB", runtime.NumCPU(), processor(), memoryMiB())
	a.Add("kernel", "%s", strings.TrimSpace(read("/proc/sys/kernel/osrelease")))
}

// Load adds a row with the machine's load average. Pass "before" at the start of the measurement, and "after" at its
// end.
func (a *About) Load(phase string) {
	words := strings.Fields(read("/proc/loadavg"))
	a.Add("load "+phase, "%s", strings.Join(words[:min(3, len(words))], " "))
}

// Finish adds rows with the machine's final load average and the duration of the benchmark run.
func (a *About) Finish() {
	a.Load("after")
	a.Add("took", "%v", time.Since(a.Began).Round(time.Second))
}

// Write prints the rows.
func (a *About) Write(w io.Writer) error {
	table := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	for _, row := range a.Rows {
		fmt.Fprintf(table, "%s\t%s\n", row[0], row[1])
	}
	return table.Flush()
}

// Versions returns the versions that a program reports.
func Versions(ctx context.Context, binary string) (string, error) {
	text, err := exec.CommandContext(ctx, binary, "--version").Output()
	if err != nil {
		return "", fmt.Errorf("cannot run %s --version: %w", binary, err)
	}
	return versions(string(text)), nil
}

// versions returns the version lines in a program's --version output, except for the Go version.
func versions(text string) string {
	var versions []string
	for line := range strings.SplitSeq(text, "\n") {
		if strings.Contains(strings.ToLower(line), "version") && !strings.Contains(line, "Go Version") {
			versions = append(versions, line)
		}
	}
	return strings.Join(versions, ", ")
}

// Command returns the command line that repeats a measurement. It replaces the flags listed in textByFlag, to hide
// local paths. For example, {"dir": "-dir DIR"} turns "-dir /home/me" into "-dir DIR".
func Command(script string, args []string, textByFlag map[string]string) string {
	words := []string{script}
	for i := 0; i < len(args); i++ {
		name, _, hasValue := strings.Cut(strings.TrimLeft(args[i], "-"), "=")
		word, ok := textByFlag[name]
		switch {
		case !ok:
			word = args[i]
		case !hasValue:
			i++ // Skip the flag's value.
		}
		if word != "" {
			words = append(words, word)
		}
	}
	return strings.Join(words, " ")
}

// read returns a file's text, or "" if it cannot be read.
func read(name string) string {
	text, err := os.ReadFile(name)
	if err != nil {
		return ""
	}
	return string(text)
}

func processor() string {
	for line := range strings.Lines(read("/proc/cpuinfo")) {
		if key, value, ok := strings.Cut(line, ":"); ok && strings.TrimSpace(key) == "model name" {
			return strings.TrimSpace(value)
		}
	}
	return "unknown"
}

func memoryMiB() uint64 {
	var info unix.Sysinfo_t
	if err := unix.Sysinfo(&info); err != nil {
		return 0
	}
	return info.Totalram * uint64(info.Unit) >> 20
}
