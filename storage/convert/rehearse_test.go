package convert

import (
	"os"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/pebbledash/pebbledash/storage/etcddir"
)

// Two checks may run at once, or one beside a conversion.
func TestConcurrentRehearsalsKeepEtcdsFiles(t *testing.T) {
	f := Folder{DataDir: t.TempDir()}
	files := []string{f.path(etcddir.DatabaseName), f.path(etcddir.WALName, "0.wal")}
	for _, path := range files {
		require.NoError(t, writeJSON(path, "data"))
	}
	var rehearsals errgroup.Group
	rehearsals.SetLimit(4)
	for range 500 {
		rehearsals.Go(f.rehearseOurs)
	}
	err := rehearsals.Wait()
	for _, path := range files {
		require.FileExists(t, path)
	}
	require.NoError(t, err)
	left, err := os.ReadDir(f.path())
	require.NoError(t, err)
	require.Len(t, left, len(files))
}
