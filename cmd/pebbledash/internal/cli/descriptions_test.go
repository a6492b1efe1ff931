package cli

import (
	"fmt"
	"strings"
	"testing"

	"github.com/cockroachdb/datadriven"
	"github.com/spf13/cobra"
)

// TestDescriptions compares the subcommands' descriptions with testdata/descriptions.txt. The descriptions are prose
// inside code, so a rename can change them by accident.
func TestDescriptions(t *testing.T) {
	datadriven.RunTest(t, "testdata/descriptions.txt", func(*testing.T, *datadriven.TestData) string {
		var out strings.Builder
		var describe func(parent *cobra.Command)
		describe = func(parent *cobra.Command) {
			for _, cmd := range parent.Commands() {
				fmt.Fprintf(&out, "%s: %s\n", cmd.CommandPath(), cmd.Short)
				for line := range strings.Lines(cmd.Long) {
					fmt.Fprintln(&out, strings.TrimSpace("| "+line))
				}
				describe(cmd)
			}
		}
		describe(NewCommand(nil, nil))
		return out.String()
	})
}
