package kubestorage

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apiserver/pkg/features"
	"k8s.io/apiserver/pkg/storage"
	"k8s.io/apiserver/pkg/storage/etcd3"
	etcdfeature "k8s.io/apiserver/pkg/storage/feature"
	storagetesting "k8s.io/apiserver/pkg/storage/testing"
	"k8s.io/apiserver/pkg/storage/testing/correctness"
)

// This file holds the code that is specific to k8s.io/apiserver 1.38. kube138.sh compiles it in place of
// version_test.go.

const versionFile = "testdata/version138_test.go"

var notRunOfVersion = map[string]map[string]string{
	"cacher_test.go": {
		"RunTestWatchWithoutPrevKVReverseError": "tests an option of the store below the cache; upstream does not run it either",
		"RunTestWatchResync":                    "steps the cache's clock between sleeps, and tests the cache rather than the store",
	},
}

func (s *etcd3Store) open(t *testing.T, compactor etcd3.Compactor, opts storageOptions) {
	t.Helper()
	parseKey := storagetesting.PodReverseKeyFunc(resourcePrefix, !opts.clusterScoped)
	if opts.keyError != nil {
		parseKey = func(string) (string, string, error) { return "", "", opts.keyError }
	}
	versioner := storage.APIObjectVersioner{}
	store, err := etcd3.New(s.client, compactor, opts.codec, newPod, newPodList, parseKey, opts.pathPrefix, resourcePrefix, pods,
		s.transformer, opts.leases, etcd3.NewDefaultDecoder(opts.codec, versioner), versioner)
	require.NoError(t, err)
	t.Cleanup(store.Close)
	s.Interface = store
}

func podKey(obj runtime.Object) (string, error) { return storage.NamespaceKeyFunc(resourcePrefix, obj) }

func runEtcd3OfVersion(t *testing.T) {
	t.Helper()
	t.Run("Get", func(t *testing.T) {
		s := testEtcd3(t)
		storagetesting.RunTestGet(t.Context(), t, s, s.increaseRV)
	})
	t.Run("DeleteOnce", func(t *testing.T) {
		s := testEtcd3(t)
		storagetesting.RunTestDeleteOnce(t.Context(), t, s, "", s.codec)
	})
	t.Run("UpdateOnce", func(t *testing.T) {
		s := testEtcd3(t)
		storagetesting.RunTestUpdateOnce(t.Context(), t, s, "", s.codec)
	})
	t.Run("OptimisticConcurrency", func(t *testing.T) {
		s := testEtcd3(t)
		storagetesting.RunTestOptimisticConcurrency(t.Context(), t, &withPrefixTransformer{s, s.transformer}, false, s.recorder)
	})
	t.Run("Correctness", func(t *testing.T) {
		s := testEtcd3(t)
		correctness.RunTestCorrectness(t.Context(), t, s, "", podKey, s.compact)
	})
	t.Run("WatchDeleteEventObjectHaveLatestRV", func(t *testing.T) {
		storagetesting.RunTestWatchDeleteEventObjectHaveLatestRV(t.Context(), t, testEtcd3(t), true, false, nil)
	})
	for name, clusterScoped := range map[string]bool{"WatchWithoutPrevKV": false, "WatchWithoutPrevKV/ClusterScoped": true} {
		t.Run(name, func(t *testing.T) {
			var recorder *storagetesting.WatchRecorder
			opts := etcd3Defaults(t)
			opts.clusterScoped = clusterScoped
			opts.wrapWatcher = func(w clientv3.Watcher) clientv3.Watcher {
				recorder = storagetesting.NewWatchRecorder(w)
				return recorder
			}
			s := newEtcd3Store(t, opts)
			storagetesting.RunTestWatchDeleteEventObjectHaveLatestRV(t.Context(), t, s, !clusterScoped, true, recorder)
		})
	}
	t.Run("WatchWithoutPrevKVReverseError", func(t *testing.T) {
		opts := etcd3Defaults(t)
		opts.keyError = errSynthetic
		storagetesting.RunTestWatchWithoutPrevKVReverseError(t.Context(), t, newEtcd3Store(t, opts), errSynthetic)
	})
	t.Run("WatchMultiKeyTransaction", func(t *testing.T) {
		s := testEtcd3(t)
		storagetesting.RunTestWatchMultiKeyTransaction(t.Context(), t, s, s.client.Client)
	})
	t.Run("WatchResync", func(t *testing.T) {
		s := testEtcd3(t)
		storagetesting.RunTestWatchResync(t.Context(), t, s, false, false, s.compact, nil, nil)
	})
}

func runCacherOfVersion(t *testing.T) {
	t.Helper()
	t.Run("Get", func(t *testing.T) {
		s := testCacher(t)
		storagetesting.RunTestGet(t.Context(), t, s, s.under.increaseRV)
	})
	t.Run("WatchDeleteEventObjectHaveLatestRV", func(t *testing.T) {
		storagetesting.RunTestWatchDeleteEventObjectHaveLatestRV(t.Context(), t, testCacher(t), true, false, nil)
	})
	t.Run("WatchMultiKeyTransaction", func(t *testing.T) {
		s := testCacher(t)
		storagetesting.RunTestWatchMultiKeyTransaction(t.Context(), t, s, s.under.client.Client)
	})
	t.Run("DeleteOnce", func(t *testing.T) {
		s := testCacher(t)
		storagetesting.RunTestDeleteOnce(t.Context(), t, s, s.opts.pathPrefix, s.opts.codec)
	})
	t.Run("UpdateOnce", func(t *testing.T) {
		s := testCacher(t)
		storagetesting.RunTestUpdateOnce(t.Context(), t, s, s.opts.pathPrefix, s.opts.codec)
	})
	for _, fromCache := range []bool{true, false} {
		t.Run(fmt.Sprintf("ConsistentGetFromCache=%t", fromCache), func(t *testing.T) {
			setFeatureGate(t, features.ConsistentGetFromCache, fromCache)
			t.Run("OptimisticConcurrency", func(t *testing.T) {
				opts := cacherDefaults(t)
				opts.transformer = newPrefixTransformer()
				s := newCachedStore(t, opts)
				s.awaitProgressSupport(t)
				storagetesting.RunTestOptimisticConcurrency(t.Context(), t, &withPrefixTransformer{s, s.under.transformer}, true, s.under.recorder)
			})
			t.Run("Correctness", func(t *testing.T) {
				s := testCacher(t)
				s.awaitProgressSupport(t)
				correctness.RunTestCorrectness(t.Context(), t, s, s.opts.pathPrefix, podKey, s.compact)
			})
		})
	}
}

// awaitProgressSupport waits until Kubernetes' feature checker has learned from the server's version that the
// server supports watch progress requests. The cache needs that feature to serve consistent reads.
func (s *cachedStore) awaitProgressSupport(t *testing.T) {
	t.Helper()
	eventually(t.Context(), t, func() bool { return etcdfeature.DefaultFeatureSupportChecker.Supports(storage.RequestWatchProgress) })
}

// UnderlyingStorage returns the store below the cache, if there is a cache.
func (s *withPrefixTransformer) UnderlyingStorage() storage.Interface {
	if cached, ok := s.Interface.(*cachedStore); ok {
		return cached.under
	}
	return s.Interface
}
