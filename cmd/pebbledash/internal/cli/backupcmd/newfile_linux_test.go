package backupcmd

import (
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/connect"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/display"
	"github.com/pebbledash/pebbledash/pkg/testing/etcdclient"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
	"github.com/pebbledash/pebbledash/storage/backup"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/route"
)

// contentOf concatenates the files below dir.
func contentOf(dir string) (all string) {
	_ = filepath.WalkDir(dir, func(path string, _ fs.DirEntry, _ error) error {
		content, _ := os.ReadFile(path) // The database may delete a file meanwhile.
		all += string(content)
		return nil
	})
	return all
}

// A kill leaves the files as they are at that moment. So no file must be readable while "restore --to-snapshot" runs.
func TestNoPlainFileDuringRestore(t *testing.T) {
	const secret = "the-password"
	addr := server.Run(t, server.Config{Binary: server.PebbledashOnly(t).Path}).Endpoint()
	_, err := etcdclient.New(t, clientv3.Config{}, addr).Put(t.Context(), "k", secret)
	require.NoError(t, err)
	repository := t.TempDir()
	create := newBackupCreate(nil)
	create.SetOut(io.Discard)
	create.SetErr(io.Discard)
	create.SetArgs([]string{"--endpoints=" + addr, "--repository=" + repository, "--allow-unencrypted"})
	require.NoError(t, create.ExecuteContext(t.Context()))
	r, err := backup.Open(t.Context(), backup.Config{Dir: repository})
	require.NoError(t, err)
	m, err := r.Newest(t.Context())
	require.NoError(t, err)

	dir := t.TempDir()
	var meanwhile string
	require.NoError(t, writeNewFile(filepath.Join(dir, "snapshot"), func(out io.Writer) error {
		return connect.WithScratch(&cobra.Command{}, dir, 0, func(s backup.Scratch, _ *display.Progress) error {
			return r.WithRestored(t.Context(), m.Plan(), s, func(restored *backup.Restored) error {
				err := restored.WriteSnapshot(t.Context(), out, "")
				meanwhile = contentOf(dir)
				return err
			})
		})
	}))
	require.NotEmpty(t, meanwhile)
	require.NotRegexp(t, secret+"|pebble_version", meanwhile)
	require.Contains(t, contentOf(dir), secret)
}

// Nor must a file of a data directory be readable before the restore is complete.
func TestNoPlainFileInUnfinishedDataDir(t *testing.T) {
	addr := server.Run(t, server.Config{Binary: server.PebbledashOnly(t).Path}).Endpoint()
	client := etcdclient.New(t, clientv3.Config{}, addr)
	keyText, err := backup.NewKeyFile()
	require.NoError(t, err)
	keyFile := filepath.Join(t.TempDir(), "key")
	require.NoError(t, writeKeyFile(keyFile, keyText))
	repository := t.TempDir()
	for _, value := range []string{"full", "incremental"} {
		_, err = client.Put(t.Context(), value, "the-password")
		require.NoError(t, err)
		create := newBackupCreate(nil)
		create.SetOut(io.Discard)
		create.SetErr(io.Discard)
		create.SetArgs([]string{"--endpoints=" + addr, "--repository=" + repository, "--encryption-key-file=" + keyFile})
		require.NoError(t, create.ExecuteContext(t.Context()))
	}
	key, err := backup.ParseKey(strings.NewReader(keyText))
	require.NoError(t, err)
	r, err := backup.Open(t.Context(), backup.Config{Dir: repository, Key: key})
	require.NoError(t, err)
	m, err := r.Newest(t.Context())
	require.NoError(t, err)
	routes, err := route.Decode(m.Routes)
	require.NoError(t, err)

	dir := t.TempDir()
	var meanwhile strings.Builder
	_, err = member.Restore(t.Context(), member.RestoreConfig{
		Dir: dir, Name: "m", PeerURLs: []string{"http://127.0.0.1:2380"}, InitialCluster: "m=http://127.0.0.1:2380", Routes: routes,
		Files: &member.BackupFiles{Repository: r, Plan: m.Plan(), Progress: func(int64) {
			meanwhile.WriteString("|" + contentOf(filepath.Join(dir, "state")))
		}},
	})
	require.NoError(t, err)
	require.Regexp(t, `^\|+$`, meanwhile.String())
	require.Contains(t, contentOf(filepath.Join(dir, "state")), "pebble_version")
}

// A file that appears during the write is not replaced.
func TestNewFileReplacesNothing(t *testing.T) {
	path := filepath.Join(t.TempDir(), "file")
	require.ErrorIs(t, writeNewFile(path, func(io.Writer) error { return os.WriteFile(path, []byte("other"), 0o600) }), fs.ErrExist)
	content, err := os.ReadFile(path)
	require.NoError(t, err)
	require.Equal(t, "other", string(content))
}
