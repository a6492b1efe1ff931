package olddata

import (
	"archive/tar"
	"bytes"
	"embed"
	"errors"
	"io"
	"os"
	"path/filepath"
	"testing"

	"github.com/klauspost/compress/zstd"
	"github.com/stretchr/testify/require"
)

// FirstRelease is the only release whose new members keep their raft logs in Pebble.
const FirstRelease = "58fbc72"

//go:embed testdata
var archives embed.FS

func archivePath(commit string) string { return "testdata/" + commit + ".tar.zst" }

// Unpack returns a temporary folder with the files of the release at the given commit.
func Unpack(tb testing.TB, commit string) string {
	tb.Helper()
	content, err := archives.ReadFile(archivePath(commit))
	require.NoError(tb, err, "the release has no stored data; see cmd/pebbledash/e2e/olddata")
	decoder, err := zstd.NewReader(bytes.NewReader(content))
	require.NoError(tb, err)
	defer decoder.Close()
	folder := tb.TempDir()
	for archive := tar.NewReader(decoder); ; {
		header, err := archive.Next()
		if errors.Is(err, io.EOF) {
			return folder
		}
		require.NoError(tb, err)
		require.True(tb, filepath.IsLocal(header.Name), header.Name)
		path := filepath.Join(folder, filepath.Clean(header.Name))
		if header.Typeflag == tar.TypeDir {
			require.NoError(tb, os.Mkdir(path, 0o700))
			continue
		}
		file, err := io.ReadAll(archive)
		require.NoError(tb, err)
		require.NoError(tb, os.WriteFile(path, file, 0o600))
	}
}

// Pack stores the files in folder as those of a release. packageDir is the directory of this package.
func Pack(tb testing.TB, folder, packageDir, commit string) {
	tb.Helper()
	var content bytes.Buffer
	// The large window finds the files that several directories share.
	encoder, err := zstd.NewWriter(&content, zstd.WithEncoderLevel(zstd.SpeedBestCompression), zstd.WithWindowSize(64<<20))
	require.NoError(tb, err)
	archive := tar.NewWriter(encoder)
	require.NoError(tb, archive.AddFS(os.DirFS(folder)))
	require.NoError(tb, archive.Close())
	require.NoError(tb, encoder.Close())
	require.NoError(tb, os.WriteFile(filepath.Join(packageDir, archivePath(commit)), content.Bytes(), 0o600))
}
