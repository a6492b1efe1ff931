package operations

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

const (
	pages = "../../../../docs/operations"
	// pageTimeout is the timeout for running one page.
	pageTimeout = 5 * time.Minute
)

// TestPages runs the shell commands shown in docs/operations, docs/mirror.md and the systemd README.
func TestPages(t *testing.T) {
	if testing.Short() {
		t.Skip("starts clusters")
	}
	binary := server.Program(t)
	if binary.Target == server.Etcd {
		t.Skip("the pages are about Pebbledash; TestRollingRestartOfEtcd is the one for etcd")
	}
	files, err := filepath.Glob(filepath.Join(pages, "*.md"))
	require.NoError(t, err)
	require.NotEmpty(t, files)
	for _, file := range append(files, filepath.Join(systemd, "README.md"), filepath.Join(pages, "../mirror.md")) {
		name := strings.TrimSuffix(filepath.Base(file), ".md")
		if name == "README" && filepath.Dir(file) == pages {
			continue // runPage prepends README.md to each page in its directory.
		}
		if name == "waits" || name == "start" {
			continue // These pages have no commands.
		}
		if name == "backup" {
			continue // restore.md begins with it.
		}
		if name == "README" {
			name = "systemd"
		}
		// A rolling restart stops members gracefully, so no write may have an unknown outcome.
		t.Run(name, func(t *testing.T) { runPage(t, binary.Path, file, name == "rolling-restart") })
	}
}

// TestRollingRestartOfEtcd runs rolling-restart.md with etcd. Unlike Pebbledash, etcd is allowed to leave the
// outcome of a few writes unknown.
func TestRollingRestartOfEtcd(t *testing.T) {
	if testing.Short() {
		t.Skip("starts clusters")
	}
	etcd := server.Peer(t, "etcd")
	// The machines run etcd under the name pebbledash, but the operator needs the real program.
	operator := t.TempDir()
	require.NoError(t, os.Symlink(server.PebbledashOnly(t).Path, filepath.Join(operator, "pebbledash")))
	runPage(t, etcd.Path, filepath.Join(pages, "rolling-restart.md"), false, operator)
}

// runPage runs the commands of a documentation page on new simulated machines. If requireOutcome is set, the
// outcome of every write must be known. The folders in path come first in the commands' PATH.
func runPage(t *testing.T, program, file string, requireOutcome bool, path ...string) {
	t.Helper()
	// The systemd page creates its own certificates.
	m := newMachines(t, program, filepath.Dir(file) != systemd)
	m.requireOutcome = requireOutcome
	blocks := readPage(t, file)
	if filepath.Base(file) == "restore.md" {
		m.addBucket(t)
		blocks = append(readPage(t, filepath.Join(pages, "backup.md")), blocks...)
	}
	if filepath.Dir(file) != systemd {
		blocks = append(readPage(t, filepath.Join(pages, "README.md")), blocks...)
	}
	for _, name := range []string{"etcd", "etcdctl", "etcdutl"} {
		peer := server.Peer(t, name)
		require.NoError(t, os.Symlink(peer.Path, filepath.Join(m.root, "bin", name)))
	}
	ctx, cancel := context.WithTimeout(t.Context(), pageTimeout)
	defer cancel()
	out, err := m.run(ctx, m.localize(script(blocks)), append(path, filepath.Join(m.root, "usr/local/bin"))...)
	t.Logf("%s", out)
	require.NoError(t, err, "%s does not work", file)
}

// TestPagesFail checks that the script built from a documentation page stops at the first command that fails.
// The script must report the line number of the code block that contains the command.
func TestPagesFail(t *testing.T) {
	_, err := exec.LookPath("bash")
	require.NoError(t, err)
	m := newMachines(t, "/bin/false", false)
	for name, text := range map[string]string{
		"a flag that is not there": "ls --no-such-flag",
		"inside of a pipe":         "ls --no-such-flag | cat",
		"a program that fails":     "systemctl start pebbledash@m1",
		"a unit that is not there": "systemctl start etcd@m1",
		"on another machine":       "ssh m1 ls --no-such-flag",
	} {
		t.Run(name, func(t *testing.T) {
			out, err := m.run(t.Context(), script([]block{{7, "true\n"}, {17, text + "\n"}, {27, "echo goes on\n"}}))
			require.Error(t, err)
			require.Contains(t, out, "the block at line 17 fails at: ")
			require.NotContains(t, out, "goes on")
		})
	}
}
