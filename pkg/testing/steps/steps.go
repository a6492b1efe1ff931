package steps

import (
	"strings"
	"testing"

	"github.com/cockroachdb/datadriven"
)

// Each executes a datadriven test step that consists of several commands. The first command is d.Cmd, and every
// non-empty line of d.Input is another. The commands are passed to the callback in order.
func Each(t *testing.T, d *datadriven.TestData, run func(*testing.T, *datadriven.TestData)) {
	t.Helper()
	run(t, d)
	for line := range strings.SplitSeq(d.Input, "\n") {
		next := *d
		var err error
		if next.Cmd, next.CmdArgs, err = datadriven.ParseLine(line); err != nil {
			d.Fatalf(t, "%v", err)
		}
		if next.Cmd != "" {
			run(t, &next)
		}
	}
}
