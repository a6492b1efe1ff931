package backupcmd

import (
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"testing"

	"github.com/spf13/cobra"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/display"
	"github.com/pebbledash/pebbledash/pkg/testing/etcdclient"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
	"github.com/pebbledash/pebbledash/storage/backup"
)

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

	// contentOf concatenates the files below dir.
	contentOf := func(dir string) (all string) {
		_ = filepath.WalkDir(dir, func(path string, _ fs.DirEntry, _ error) error {
			content, _ := os.ReadFile(path) // The database may delete a file meanwhile.
			all += string(content)
			return nil
		})
		return all
	}
	dir := t.TempDir()
	var meanwhile string
	require.NoError(t, writeNewFile(filepath.Join(dir, "snapshot"), func(out io.Writer) error {
		return WithScratch(&cobra.Command{}, dir, 0, func(s backup.Scratch, _ *display.Progress) error {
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

// A file that appears during the write is not replaced.
func TestNewFileReplacesNothing(t *testing.T) {
	path := filepath.Join(t.TempDir(), "file")
	require.ErrorIs(t, writeNewFile(path, func(io.Writer) error { return os.WriteFile(path, []byte("other"), 0o600) }), fs.ErrExist)
	content, err := os.ReadFile(path)
	require.NoError(t, err)
	require.Equal(t, "other", string(content))
}
