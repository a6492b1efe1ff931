package console

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// The key "/" is no folder, so a listing must not skip the keys that begin with it.
func TestListSlashKey(t *testing.T) {
	l := lister{end: prefixEnd("")}
	require.True(t, l.add([]byte("/")))
	require.False(t, l.all[0].IsFolder)
	require.Equal(t, "/\x00", string(l.nextKey))
	require.True(t, l.add([]byte("/registry/pods")))
	require.Equal(t, "/registry0", string(l.nextKey))
}

func TestFoldersOfDeepPrefix(t *testing.T) {
	prefix := strings.Repeat("a/", 2*maxFolders)
	all := foldersOf(prefix)
	require.Len(t, all, maxFolders)
	require.Equal(t, entry{Name: "a/", Key: prefix, IsFolder: true}, all[maxFolders-1])
}
