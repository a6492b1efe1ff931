package backups

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/pebbledash/pebbledash/pkg/testing/etcdclient"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// After the other members are lost, "backup create" saves the data of the remaining member.
func TestBackupWithoutQuorum(t *testing.T) {
	t.Parallel()
	members := server.RunCluster(t, server.Config{Binary: server.PebbledashOnly(t).Path}, 2)
	revision := mustPut(t, etcdclient.New(t, clientv3.Config{}, members[0].Endpoint()), "k", "v")
	require.NoError(t, members[1].Kill())

	found, err := exec.CommandContext(t.Context(), server.PebbledashOnly(t).Path, "find", "v", "--consistency=s", "--endpoints="+members[0].Endpoint()).CombinedOutput()
	require.NoError(t, err, "a serializable search needs no quorum: %s", found)

	dir := t.TempDir()
	r := Repository{server.PebbledashOnly(t).Path, []string{"--repository=" + dir}}
	out, err := r.Command(t.Context(), "create", "--endpoints="+members[0].Endpoint()).CombinedOutput()
	require.NoError(t, err, "%s", out)
	require.Contains(t, string(out), "may lack the newest writes")
	require.Contains(t, r.Run(t, "verify"), fmt.Sprintf("at revision %d: 1 keys", revision))

	// If all backups are lost, "verify" must fail, so that a scheduled check notices the loss.
	require.NoError(t, os.RemoveAll(filepath.Join(dir, "backups")))
	_, err = r.Try(t.Context(), "verify")
	require.ErrorContains(t, err, "has no backups")
}
