package kubestorage

import (
	"testing"

	"github.com/stretchr/testify/require"
	"k8s.io/apiserver/pkg/storage"
	"k8s.io/apiserver/pkg/storage/etcd3"
	storagetesting "k8s.io/apiserver/pkg/storage/testing"
)

// This file holds the code that is specific to k8s.io/apiserver 1.37, the version in go.mod. The script
// kube138.sh replaces this file with testdata/version138_test.go.

const versionFile = "version_test.go"

var notRunOfVersion map[string]map[string]string

func (s *etcd3Store) open(t *testing.T, compactor etcd3.Compactor, opts storageOptions) {
	t.Helper()
	require.NoError(t, opts.keyError, "this version does not parse keys")
	versioner := storage.APIObjectVersioner{}
	store, err := etcd3.New(s.client, compactor, opts.codec, newPod, newPodList, opts.pathPrefix, resourcePrefix, pods,
		s.transformer, opts.leases, etcd3.NewDefaultDecoder(opts.codec, versioner), versioner)
	require.NoError(t, err)
	t.Cleanup(store.Close)
	s.Interface = store
}

func runEtcd3OfVersion(t *testing.T) {
	t.Helper()
	t.Run("Get", func(t *testing.T) {
		storagetesting.RunTestGet(t.Context(), t, testEtcd3(t))
	})
	t.Run("WatchDeleteEventObjectHaveLatestRV", func(t *testing.T) {
		storagetesting.RunTestWatchDeleteEventObjectHaveLatestRV(t.Context(), t, testEtcd3(t))
	})
}

func runCacherOfVersion(t *testing.T) {
	t.Helper()
	t.Run("Get", func(t *testing.T) {
		storagetesting.RunTestGet(t.Context(), t, testCacher(t))
	})
	t.Run("WatchDeleteEventObjectHaveLatestRV", func(t *testing.T) {
		storagetesting.RunTestWatchDeleteEventObjectHaveLatestRV(t.Context(), t, testCacher(t))
	})
}
