//go:build linux

package main

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/testing/certs"
)

// The sampler reads the usage at any time, so it must never find a member that has no process.
func TestUsageAfterFailedJoin(t *testing.T) {
	s := aStore(t, storeEtcd, 0)
	require.ErrorIs(t, s.launchJoining(0), os.ErrNotExist)
	_, err := s.usage()
	require.NoError(t, err)
}

func aStore(t *testing.T, name string, machines int) *store {
	t.Helper()
	dir := t.TempDir()
	ca, err := certs.New(dir, "test")
	require.NoError(t, err)
	s := &store{name: name, binaries: binaries{"etcd": filepath.Join(dir, "missing")}, dir: dir, ca: ca, machines: machines}
	require.NoError(t, s.prepare(false))
	return s
}

func TestSplitEtcds(t *testing.T) {
	require.Contains(t, aStore(t, storeSplit, 1).apiserverArgs(), "--etcd-servers-overrides=/events#https://127.0.0.1:2479,"+
		"coordination.k8s.io/leases#https://127.0.0.1:2579,/pods#https://127.0.0.1:2679")
	s := aStore(t, storeSplit, 3)
	require.Len(t, s.members, 12)
	require.Contains(t, s.members[4].args, "--initial-cluster=m4=https://127.0.0.1:2680,m5=https://127.0.0.1:2780,m6=https://127.0.0.1:2880")
}

func TestSplitEtcdsHaveTheirOwnDisks(t *testing.T) {
	s := aStore(t, storeSplit, 3)
	for i := range s.members {
		s.disks.folders = append(s.disks.folders, fmt.Sprint("/disk", i+1))
	}
	require.Contains(t, s.member(0).args, "--data-dir=/disk1/m1/data")
	require.Contains(t, s.member(3).args, "--data-dir=/disk4/m4/data")
	require.Contains(t, s.member(11).args, "--data-dir=/disk12/m12/data")
}
