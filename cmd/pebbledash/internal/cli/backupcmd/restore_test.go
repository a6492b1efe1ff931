package backupcmd

import (
	"io"
	"math"
	"testing"

	"github.com/spf13/cobra"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/testing/server"
	"github.com/pebbledash/pebbledash/storage/backup"
	"github.com/pebbledash/pebbledash/storage/member"
)

// A restore must leave revisions for later writes, even if an earlier restore has used up half of them.
func TestBackupBumpTooHigh(t *testing.T) {
	addr := server.Run(t, server.Config{Binary: server.PebbledashOnly(t).Path}).Endpoint()
	dir := t.TempDir()
	create := newBackupCreate(nil)
	create.SetOut(io.Discard)
	create.SetErr(io.Discard)
	create.SetArgs([]string{"--endpoints=" + addr, "--repository=" + dir, "--allow-unencrypted"})
	require.NoError(t, create.ExecuteContext(t.Context()))
	r, err := backup.Open(t.Context(), backup.Config{Dir: dir})
	require.NoError(t, err)
	m, err := r.Newest(t.Context())
	require.NoError(t, err)
	cmd := &cobra.Command{}
	cmd.SetContext(t.Context())
	require.ErrorContains(t, new(restoreFlags).restoreDataDir(cmd, r, m.Plan(), m.Revision, member.RestoreConfig{
		Dir: t.TempDir(), Name: "a", InitialCluster: "a=http://127.0.0.1:2380", PeerURLs: []string{"http://127.0.0.1:2380"},
		BumpRevision: math.MaxInt64 - m.Revision,
	}), "--bump-revision is too large")
}
