package snapshot

import (
	"archive/zip"
	"bytes"
	"compress/gzip"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func zipped(t *testing.T, names ...string) []byte {
	t.Helper()
	var b bytes.Buffer
	w := zip.NewWriter(&b)
	for _, name := range names {
		f, err := w.Create(name)
		require.NoError(t, err)
		if !strings.HasSuffix(name, "/") {
			_, err = f.Write([]byte("a snapshot"))
			require.NoError(t, err)
		}
	}
	require.NoError(t, w.Close())
	return b.Bytes()
}

func TestUnpack(t *testing.T) {
	var gz bytes.Buffer
	w := gzip.NewWriter(&gz)
	_, err := w.Write([]byte("a snapshot"))
	require.NoError(t, err)
	require.NoError(t, w.Close())
	files := t.TempDir()
	unpacked := t.TempDir()
	t.Setenv("TMPDIR", unpacked)
	for name, c := range map[string]struct {
		content []byte
		limit   int64
		want    string // a part of the error text
	}{
		"plain":         {[]byte("a snapshot"), 0, ""},
		"gz":            {gz.Bytes(), 10, ""},
		"zip":           {zipped(t, "snapshots/", "snapshots/etcd-snapshot-1", "__MACOSX/._x"), 10, ""},
		"too much":      {gz.Bytes(), 9, "exceeds the limit of 9 bytes"},
		"too much, zip": {zipped(t, "a"), 9, "exceeds the limit of 9 bytes"},
		"cut short":     {gz.Bytes()[:gz.Len()-12], 10, "unexpected EOF"},
		"several":       {zipped(t, "a", "b"), 10, `several files, such as "a" and "b"`},
		"none":          {zipped(t, "a/"), 10, "contains no file"},
	} {
		t.Run(name, func(t *testing.T) {
			path := filepath.Join(files, name)
			require.NoError(t, os.WriteFile(path, c.content, 0o600))
			plain, done, err := unpack(t.Context(), path, c.limit)
			if c.want != "" {
				require.ErrorContains(t, err, c.want)
			} else {
				require.NoError(t, err)
				content, err := os.ReadFile(plain)
				require.NoError(t, err)
				require.Equal(t, "a snapshot", string(content))
				if runtime.GOOS == "linux" {
					left, err := os.ReadDir(unpacked)
					require.NoError(t, err)
					require.Empty(t, left, "a killed process would leave a file behind")
				}
			}
			done()
			left, err := os.ReadDir(unpacked)
			require.NoError(t, err)
			require.Empty(t, left)
		})
	}
}
