package engine

import (
	"bytes"
	"io"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestEphemeralFS(t *testing.T) {
	base := NewMem()
	fs := NewEphemeralFS(base)
	plain := bytes.Repeat([]byte("the password "), 100)
	read := func(fs FS, name string) []byte {
		f, err := fs.Open(name)
		require.NoError(t, err)
		defer f.Close()
		content, err := io.ReadAll(f)
		require.NoError(t, err)
		return content
	}
	for _, name := range []string{"a", "b"} {
		f, err := fs.Create(name, "test")
		require.NoError(t, err)
		for chunk := range slices.Chunk(plain, 37) {
			_, err = f.Write(chunk)
			require.NoError(t, err)
		}
		require.NoError(t, f.Close())
	}
	require.NotContains(t, string(read(base, "a")), "password")
	require.NotEqual(t, read(base, "a"), read(base, "b"), "each file has its own key")

	require.NoError(t, fs.Link("a", "linked"))
	require.NoError(t, fs.Remove("a"))
	require.NoError(t, fs.Rename("linked", "b"))
	require.Equal(t, plain, read(fs, "b"))
	f, err := fs.Open("b")
	require.NoError(t, err)
	defer f.Close()
	for offset := range 40 {
		part := make([]byte, 50)
		_, err := f.ReadAt(part, int64(offset))
		require.NoError(t, err)
		require.Equal(t, plain[offset:offset+len(part)], part)
	}
}
