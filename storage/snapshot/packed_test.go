package snapshot

import (
	"archive/tar"
	"archive/zip"
	"bytes"
	"compress/gzip"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"github.com/klauspost/compress/zstd"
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

func tarred(t *testing.T, names ...string) []byte {
	t.Helper()
	var b bytes.Buffer
	w := tar.NewWriter(&b)
	for _, name := range names {
		content := []byte("a snapshot")
		if strings.HasSuffix(name, "/") {
			content = nil
		}
		require.NoError(t, w.WriteHeader(&tar.Header{Name: name, Size: int64(len(content))}))
		_, err := w.Write(content)
		require.NoError(t, err)
	}
	require.NoError(t, w.Close())
	return b.Bytes()
}

func gzipped(t *testing.T, content []byte) []byte {
	t.Helper()
	var b bytes.Buffer
	w := gzip.NewWriter(&b)
	_, err := w.Write(content)
	require.NoError(t, err)
	require.NoError(t, w.Close())
	return b.Bytes()
}

// Only a file that begins as a snapshot is called truncated, and no message names the temporary file.
func TestOtherFileIsNotTruncated(t *testing.T) {
	path := filepath.Join(t.TempDir(), "file")
	begin := strings.Repeat("\x00", 16) + "\xed\xda\x0c\xed"
	for content, want := range map[string]string{"age-encryption.org/v1\n": "packed or encrypted", begin: "the unpacked snapshot has no hash"} {
		require.NoError(t, os.WriteFile(path, gzipped(t, []byte(content)), 0o600))
		plain, done, err := Unpack(t.Context(), path)
		require.NoError(t, err)
		_, err = Open(t.Context(), plain, false)
		done()
		require.ErrorContains(t, err, want)
	}
}

func TestUnpack(t *testing.T) {
	gz := bytes.NewBuffer(gzipped(t, []byte("a snapshot")))
	tgz := gzipped(t, tarred(t, "backup/", "backup/._s.db", "backup/s.db"))
	encoder, err := zstd.NewWriter(nil)
	require.NoError(t, err)
	deep := gz.Bytes()
	for range maxPackings {
		deep = gzipped(t, deep)
	}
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
		"tar":           {tarred(t, "s.db"), 10, ""},
		"tar.gz":        {tgz, 10, ""},
		"zst":           {encoder.EncodeAll([]byte("a snapshot"), nil), 10, ""},
		"tar.zst":       {encoder.EncodeAll(tarred(t, "s.db"), nil), 10, ""},
		"xz":            {[]byte("\xfd7zXZ\x00\x00"), 10, "packed with xz; unpack it"},
		"zip.gz":        {gzipped(t, zipped(t, "a")), 10, "packed with zip; unpack it"},
		"too deep":      {deep, 10, "packed with gzip; unpack it"},
		"several, tar":  {tarred(t, "a", "b"), 10, `several files, such as "a" and "b"`},
		"none, tar":     {tarred(t, "a/"), 10, "contains no file"},
		"cut, tar.gz":   {tgz[:len(tgz)-4], 10, "unexpected EOF"},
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
