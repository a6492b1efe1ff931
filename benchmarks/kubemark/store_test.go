//go:build linux

package main

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

// The sampler reads the usage at any time, so it must never find a member that has no process.
func TestUsageAfterFailedJoin(t *testing.T) {
	dir := t.TempDir()
	s := newStore(dir, "etcd", binaries{"etcd": filepath.Join(dir, "missing")}, 0)
	require.ErrorIs(t, s.launchJoining(0), os.ErrNotExist)
	_, err := s.usage()
	require.NoError(t, err)
}
