//go:build linux

package main

import (
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestTakenFolderNamesRemedy(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "runs", "try")
	lock, err := claimFolder(dir)
	require.NoError(t, err)
	_, err = claimFolder(dir)
	require.ErrorContains(t, err, "NAME=other")
	require.NoError(t, lock.Close())
	_, err = claimFolder(dir)
	require.ErrorContains(t, err, "rm -r "+shellQuote(dir))
}

func TestForeignFolderIsNotToBeDeleted(t *testing.T) {
	_, err := claimFolder(t.TempDir())
	require.ErrorContains(t, err, "NAME=other")
	require.NotContains(t, err.Error(), "rm -r")
}
