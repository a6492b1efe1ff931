package record

import (
	"math"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestWriteAndRead(t *testing.T) {
	f := &File{
		Name: "x", Mode: "full", Last: "etcd", About: [][2]string{{"commit", "1"}},
		Rows: []Row{
			{Sheet: "s", Title: "a <title>", First: "f", Row: "1/1", Peer: "etcd", Values: Values{"p50 ms": {1, 2.5}}},
			{Sheet: "s", Row: "8/64", Peer: "kine", Values: Values{"p50 ms": {math.NaN()}}},
		},
	}
	var text strings.Builder
	require.NoError(t, f.Write(&text))
	require.Equal(t, 3, strings.Count(text.String(), "\n"))
	got, err := Read("x", strings.NewReader(text.String()))
	require.NoError(t, err)
	require.True(t, math.IsNaN(got.Rows[1].Values["p50 ms"][0]), "a missing value must stay NaN")
	got.Rows[1] = Row{}
	f.Rows[1] = Row{}
	require.Equal(t, f, got)

	_, err = Read("x", strings.NewReader(text.String()+"{"))
	require.ErrorContains(t, err, "x, line 4")
}

func TestReadDir(t *testing.T) {
	dir := t.TempDir()
	for _, name := range []string{"failover", "failover-5"} {
		require.NoError(t, os.WriteFile(filepath.Join(dir, name+Suffix), []byte(`{"mode":"full"}`), 0o600))
	}
	require.NoError(t, os.WriteFile(filepath.Join(dir, "grid.txt"), nil, 0o600))
	files, err := ReadDir(dir)
	require.NoError(t, err)
	require.Len(t, files, 2)
	require.Equal(t, "failover-5", files[0].Name)
}
