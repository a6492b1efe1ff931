package cli

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

// If all manifests are missing, "backup prune" keeps the data files. Someone may have moved the manifests by mistake.
func TestPruneWithoutManifests(t *testing.T) {
	addr := startSingle(t)
	repository := t.TempDir()
	aside := filepath.Join(t.TempDir(), "aside")
	run := func(args ...string) {
		t.Helper()
		code, stdout, stderr := runMain(t, nil, append(append([]string{"backup"}, args...), "--repository="+repository)...)
		require.Zero(t, code, stdout+stderr)
	}
	run("create", "--endpoints="+addr)
	manifests := filepath.Join(repository, "backups")
	require.NoError(t, os.Rename(manifests, aside))
	run("prune", "--keep=1")
	require.NoError(t, os.Rename(aside, manifests))
	run("verify")
}
