package console

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// buildWithWrongClock builds a program whose checkup has the clock of testdata/clock.go.txt. Nothing else can move the wall time
// of one process. To replace pkg/clock, as the tests of faults do, would compile most of the program again.
func buildWithWrongClock(t *testing.T) string {
	t.Helper()
	root, err := filepath.Abs("../../../..")
	require.NoError(t, err)
	original := filepath.Join(root, "cmd/pebbledash/app/checkup.go")
	source, err := os.ReadFile(original)
	require.NoError(t, err)
	addition, err := os.ReadFile("testdata/clock.go.txt")
	require.NoError(t, err)
	text := string(source)
	for old, replacement := range map[string]string{
		"Clock: env.Clock": "Clock: wrongClock{env.Clock}",
		"import (":         `import (wrongos "os"; wrongtime "time"; wrongclock "github.com/pebbledash/pebbledash/pkg/clock"`,
	} {
		require.Equal(t, 1, strings.Count(text, old), "%s in %s", old, original)
		text = strings.Replace(text, old, replacement, 1)
	}
	dir := t.TempDir()
	changed := filepath.Join(dir, "checkup.go")
	overlay := filepath.Join(dir, "overlay.json")
	program := filepath.Join(dir, "pebbledash")
	require.NoError(t, os.WriteFile(changed, []byte(text+string(addition)), 0o600))
	require.NoError(t, os.WriteFile(overlay, fmt.Appendf(nil, `{"Replace":{%q:%q}}`, original, changed), 0o600))
	cmd := exec.CommandContext(t.Context(), "go", "build", "-buildvcs=false", "-ldflags=-s", "-overlay", overlay, "-o", program, "./cmd/pebbledash")
	cmd.Dir = root
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, "%s", out)
	return program
}

// TestClockAndLateBackups moves the members' clocks below an open overview.
func TestClockAndLateBackups(t *testing.T) {
	chromium := findChromium(t)
	program := buildWithWrongClock(t)
	dir := t.TempDir()
	flags, base := consoleFlags(t)
	members := server.PrepareCluster(t, server.Config{Binary: program}, 2)
	members[0].AddArgs(flags...)
	for _, m := range members {
		m.Config().Env = []string{"PEBBLEDASH_CLOCK_FILE=" + filepath.Join(dir, m.Name())}
	}
	require.NoError(t, members.Start(t.Context()))
	setClocks := func(ahead string, of ...*server.Server) {
		for _, m := range of {
			require.NoError(t, os.WriteFile(filepath.Join(dir, "new"), []byte(ahead), 0o600))
			require.NoError(t, os.Rename(filepath.Join(dir, "new"), filepath.Join(dir, m.Name())))
		}
	}
	b := open(t, chromium, base)
	b.waitForCell("m2", "clock", "span", "in sync")
	setClocks("10m30s", members[1])
	b.waitForText("m2: The member's clock is 10 minutes ahead")
	b.waitForText("NTP")
	b.waitForCell("m2", "clock", ".warn", "+6")
	b.checkPage("clock")

	setClocks("26h30m", members...)
	b.waitForCell("m2", "clock", "span", "in sync")
	b.waitForText("No member has served a backup or a snapshot for 26 hours.")
	b.checkPage("late-backup")

	follow := exec.CommandContext(t.Context(), program, "backup", "follow", "--allow-unencrypted", "--interval=200ms",
		"--endpoints="+members[1].Endpoint(), "--repository="+filepath.Join(t.TempDir(), "backups"))
	require.NoError(t, follow.Start())
	t.Cleanup(func() { _ = follow.Wait() })
	b.waitForText("continuous")
	b.waitForAbsence("No member has served")
	require.NoError(t, follow.Process.Kill())
	_ = follow.Wait() // The process was killed, so its error is expected.
	// A member dates a fetch by its next report. So let it report before the time jumps.
	b.waitForUpdates(3)
	setClocks("26h40m30s", members...)
	b.waitForText("The continuous backup has fetched nothing for")
	b.waitForText(`Check that "pebbledash backup follow" runs`)
}
