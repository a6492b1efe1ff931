package cli

import (
	"math"
	"os"
	"path/filepath"
	"testing"

	"github.com/spf13/cobra"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/backup"
	"github.com/pebbledash/pebbledash/storage/member"
)

// If all manifests are missing, "backup prune" keeps the data files. Someone may have moved the manifests by mistake.
func TestPruneWithoutManifests(t *testing.T) {
	addr := startSingle(t)
	repository, aside := t.TempDir(), filepath.Join(t.TempDir(), "aside")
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

// A restore must leave revisions for later writes, even if an earlier restore has used up half of them.
func TestBackupBumpTooHigh(t *testing.T) {
	addr := startSingle(t)
	dir := t.TempDir()
	code, _, stderr := runMain(t, nil, "backup", "create", "--endpoints="+addr, "--repository="+dir)
	require.Zero(t, code, stderr)
	r, err := backup.Open(t.Context(), backup.Config{Dir: dir})
	require.NoError(t, err)
	m, err := r.Newest(t.Context())
	require.NoError(t, err)
	cmd := &cobra.Command{}
	cmd.SetContext(t.Context())
	require.ErrorContains(t, restoreDataDir(cmd, r, m.Plan(), member.RestoreConfig{
		Dir: t.TempDir(), Name: "a", InitialCluster: "a=http://127.0.0.1:2380", PeerURLs: []string{"http://127.0.0.1:2380"},
		BumpRevision: math.MaxInt64 - m.Revision,
	}), "--bump-revision is too large")
}
