package operations

import (
	"context"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

const (
	docs = "../../../../docs"
	// caseTimeout is the timeout for running one case.
	caseTimeout = 5 * time.Minute
	// shellCase is the case that sets up the operator's shell. The other cases begin with it.
	shellCase = "shell"
)

// caseOptions holds what a case needs besides new machines.
type caseOptions struct {
	// after names a case whose commands run first, in the same script. That case does not run by itself.
	after string
	// isBare is set if the case begins with only the package: it creates its own certificates, and sets up its own shell.
	isBare bool
	// needsBucket is set if the case uses the bucket of the examples.
	needsBucket bool
	// requireOutcome is set if the outcome of every write must be known.
	requireOutcome bool
}

// optionsOfCases holds the options of the cases that have any.
var optionsOfCases = map[string]caseOptions{
	"restore": {after: "backup", needsBucket: true},
	// A rolling restart stops members gracefully.
	"rolling-restart": {requireOutcome: true},
	"production":      {isBare: true, needsBucket: true},
}

// readCases returns the blocks of all cases by their names.
func readCases(t *testing.T) map[string][]block {
	t.Helper()
	cases := map[string][]block{}
	add := func(name, file string, needsMarker bool) {
		page, err := os.ReadFile(file)
		require.NoError(t, err)
		if needsMarker && !strings.Contains(string(page), "\n<!-- run\n") && !strings.Contains(string(page), "\n<!-- case ") {
			return
		}
		parsed, err := parsePage(name, string(page))
		require.NoError(t, err, file)
		for _, c := range parsed {
			require.Empty(t, cases[c.name], "two cases are named %s", c.name)
			cases[c.name] = c.blocks
		}
	}
	for _, folder := range []string{docs, filepath.Join(docs, "operations")} {
		files, err := filepath.Glob(filepath.Join(folder, "*.md"))
		require.NoError(t, err)
		require.NotEmpty(t, files)
		for _, file := range files {
			name := strings.TrimSuffix(filepath.Base(file), ".md")
			if name != "start" { // This page has no commands.
				add(name, file, folder == docs)
			}
		}
	}
	for name := range optionsOfCases {
		require.NotEmpty(t, cases[name], "no page has the case %s", name)
	}
	return cases
}

// TestPages runs the shell commands that the manual shows.
func TestPages(t *testing.T) {
	if testing.Short() {
		t.Skip("starts clusters")
	}
	binary := server.Program(t)
	if binary.Target == server.Etcd {
		t.Skip("the pages are about Pebbledash; TestRollingRestartOfEtcd is the one for etcd")
	}
	isPrelude := map[string]bool{shellCase: true}
	for _, options := range optionsOfCases {
		isPrelude[options.after] = true
	}
	for _, name := range slices.Sorted(maps.Keys(readCases(t))) {
		if !isPrelude[name] {
			t.Run(name, func(t *testing.T) { runCase(t, binary.Path, name, optionsOfCases[name]) })
		}
	}
}

// TestRollingRestartOfEtcd runs the rolling restart with etcd. Unlike Pebbledash, etcd is allowed to leave the
// outcome of a few writes unknown.
func TestRollingRestartOfEtcd(t *testing.T) {
	if testing.Short() {
		t.Skip("starts clusters")
	}
	etcd := server.Peer(t, "etcd")
	// The machines run etcd under the name pebbledash, but the operator needs the real program.
	operator := t.TempDir()
	require.NoError(t, os.Symlink(server.PebbledashOnly(t).Path, filepath.Join(operator, "pebbledash")))
	runCase(t, etcd.Path, "rolling-restart", caseOptions{}, operator)
}

// runCase runs the commands of a case on new simulated machines. The folders in path come first in the commands' PATH.
func runCase(t *testing.T, program, name string, options caseOptions, path ...string) {
	t.Helper()
	m := newMachines(t, program, !options.isBare)
	m.requireOutcome = options.requireOutcome
	if options.needsBucket {
		m.addBucket(t)
	}
	if options.isBare {
		m.installPackage(t)
	}
	var parts []string
	if !options.isBare {
		parts = append(parts, shellCase)
	}
	if options.after != "" {
		parts = append(parts, options.after)
	}
	cases := readCases(t)
	var blocks []block
	for _, part := range append(parts, name) {
		require.NotEmpty(t, cases[part], "no page has the case %s", part)
		blocks = append(blocks, cases[part]...)
	}
	for _, name := range []string{"etcd", "etcdctl", "etcdutl"} {
		peer := server.Peer(t, name)
		require.NoError(t, os.Symlink(peer.Path, filepath.Join(m.root, "bin", name)))
	}
	ctx, cancel := context.WithTimeout(t.Context(), caseTimeout)
	defer cancel()
	out, err := m.run(ctx, m.localize(script(blocks)), append(path, filepath.Join(m.root, "usr/local/bin"))...)
	t.Logf("%s", out)
	require.NoError(t, err, "the case %s does not work", name)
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
