package server

import (
	"path/filepath"
	"testing"

	"github.com/pebbledash/pebbledash/pkg/testing/cgroup"
)

// WithMemoryLimit returns a script that runs a command in a new control group, and appends its own arguments. The words of
// the command may use the shell's variables. The test is skipped if it cannot create control groups.
func WithMemoryLimit(tb testing.TB, mib int, command ...string) string {
	tb.Helper()
	limit, err := cgroup.NewMemoryLimit("pebbledash-test-", int64(mib)<<20)
	if err != nil {
		tb.Skipf("needs a control group: %v", err)
	}
	tb.Cleanup(func() {
		if err := limit.Remove(); err != nil {
			tb.Error(err)
		}
	})
	script := filepath.Join(tb.TempDir(), "pebbledash")
	if err := limit.WriteScript(script, command...); err != nil {
		tb.Fatal(err)
	}
	return script
}
