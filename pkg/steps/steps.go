package steps

import (
	"strings"
	"testing"

	"github.com/cockroachdb/datadriven"
)

// Each calls run for d.Cmd, and then for each non-empty line of d.Input as a further command.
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
