package kubestorage

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/kubernetes"
	"go.uber.org/zap"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/runtime/serializer"
	"k8s.io/apimachinery/pkg/runtime/serializer/protobuf"
	"k8s.io/apimachinery/pkg/util/wait"
	"k8s.io/apiserver/pkg/apis/example"
	examplev1 "k8s.io/apiserver/pkg/apis/example/v1"
	"k8s.io/apiserver/pkg/features"
	"k8s.io/apiserver/pkg/storage"
	"k8s.io/apiserver/pkg/storage/etcd3"
	etcdfeature "k8s.io/apiserver/pkg/storage/feature"
	storagetesting "k8s.io/apiserver/pkg/storage/testing"
	"k8s.io/apiserver/pkg/storage/value"
	utilfeature "k8s.io/apiserver/pkg/util/feature"
	"k8s.io/component-base/featuregate"
	featuregatetesting "k8s.io/component-base/featuregate/testing"
	"k8s.io/utils/clock"

	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// This file sets up Kubernetes' etcd3 store for the storage suites. The setup follows Kubernetes' own tests, but uses a
// server process instead of an embedded etcd.

// codecsOf returns the scheme and the codecs for Kubernetes' example API types.
func codecsOf(t *testing.T) (*runtime.Scheme, serializer.CodecFactory) {
	t.Helper()
	scheme := runtime.NewScheme()
	metav1.AddToGroupVersion(scheme, metav1.SchemeGroupVersion)
	require.NoError(t, metav1.AddMetaToScheme(scheme))
	require.NoError(t, example.AddToScheme(scheme))
	require.NoError(t, examplev1.AddToScheme(scheme))
	return scheme, serializer.NewCodecFactory(scheme)
}

func jsonCodec(t *testing.T) runtime.Codec {
	t.Helper()
	_, codecs := codecsOf(t)
	return codecs.LegacyCodec(examplev1.SchemeGroupVersion)
}

func protobufCodec(t *testing.T) runtime.Codec {
	t.Helper()
	scheme, codecs := codecsOf(t)
	pb := protobuf.NewSerializer(scheme, scheme)
	return codecs.CodecForVersions(pb, pb, schema.GroupVersions{examplev1.SchemeGroupVersion}, nil)
}

func newPod() runtime.Object     { return &example.Pod{} }
func newPodList() runtime.Object { return &example.PodList{} }

const resourcePrefix = "/pods/"

var pods = schema.GroupResource{Resource: "pods"}

// storageOptions configures the store of one case.
type storageOptions struct {
	pathPrefix  string
	codec       runtime.Codec
	transformer value.Transformer
	leases      etcd3.LeaseManagerConfig
	serverArgs  []string

	clusterScoped bool
	// keyError, if set, is returned by every attempt to parse a key.
	keyError error
	// wrapWatcher, if set, wraps the client's Watcher.
	wrapWatcher func(clientv3.Watcher) clientv3.Watcher
}

// etcd3Store is Kubernetes' etcd3 store, connected to a dedicated test server.
type etcd3Store struct {
	storage.Interface

	client      *kubernetes.Client
	codec       runtime.Codec
	transformer *swappableTransformer
	kv          *storagetesting.KVRecorder
	recorder    *storagetesting.KubernetesRecorder
}

// newEtcd3Store starts a server for one test case, and opens a store on that server.
//
// NB: these test cases must not run in parallel with other tests, because feature gates and the feature support
// checker are global to the process.
func newEtcd3Store(t *testing.T, opts storageOptions) *etcd3Store {
	t.Helper()
	srv := server.Run(t, server.Config{Binary: target.Path, Args: opts.serverArgs})

	// Install a new feature checker, because the current one has cached the features of earlier servers.
	checker := etcdfeature.DefaultFeatureSupportChecker
	etcdfeature.DefaultFeatureSupportChecker = etcdfeature.NewDefaultFeatureSupportChecker()
	t.Cleanup(func() { etcdfeature.DefaultFeatureSupportChecker = checker })

	client, err := kubernetes.New(clientv3.Config{
		Endpoints:   []string{srv.Endpoint()},
		DialTimeout: wait.ForeverTestTimeout,
		Logger:      zap.NewNop(),
	})
	require.NoError(t, err)
	t.Cleanup(func() { _ = client.Close() })
	s := &etcd3Store{client: client, codec: opts.codec, transformer: newSwappable(opts.transformer)}
	s.recorder = storagetesting.NewKubernetesRecorder(client.Kubernetes)
	s.kv = storagetesting.NewKVRecorder(client.KV, s.recorder)
	client.KV = s.kv
	client.Kubernetes = s.recorder
	if opts.wrapWatcher != nil {
		client.Watcher = opts.wrapWatcher(client.Watcher)
	}

	compactor := etcd3.NewCompactor(client.Client, 0, clock.RealClock{}, nil)
	t.Cleanup(compactor.Stop)
	s.open(t, compactor, opts)
	return s
}

// increaseRV raises the store's revision by writing a key that no test suite reads. It returns the new
// revision.
func (s *etcd3Store) increaseRV(ctx context.Context, t *testing.T) int64 {
	t.Helper()
	r, err := s.client.Put(ctx, "increaseRV", "ok")
	require.NoError(t, err)
	return r.Header.Revision
}

// keys lists the resource's keys. Kubernetes' size estimator calls it.
func (s *etcd3Store) keys(ctx context.Context) ([]string, error) {
	r, err := s.client.KV.Get(ctx, resourcePrefix, clientv3.WithPrefix(), clientv3.WithKeysOnly())
	if err != nil {
		return nil, err
	}
	var keys []string
	for _, kv := range r.Kvs {
		keys = append(keys, string(kv.Key))
	}
	return keys, nil
}

// compact compacts as kube-apiserver does, and waits until the store has seen the compaction.
func (s *etcd3Store) compact(ctx context.Context, t *testing.T, resourceVersion string) {
	t.Helper()
	rv, err := storage.APIObjectVersioner{}.ParseResourceVersion(resourceVersion)
	require.NoError(t, err)
	// etcd3.Compact needs the current version of compact_rev_key. Given a wrong version, it compacts nothing and
	// returns the right one. So call it a second time if necessary.
	version, _, compacted, err := etcd3.Compact(ctx, s.client.Client, 0, int64(rv))
	if err == nil && compacted != int64(rv) {
		_, _, _, err = etcd3.Compact(ctx, s.client.Client, version, int64(rv))
	}
	require.NoError(t, err)
	if utilfeature.DefaultFeatureGate.Enabled(features.ListFromCacheSnapshot) { // Without this feature the store does not learn of compactions.
		eventually(ctx, t, func() bool { return s.CompactRevision() == int64(rv) })
	}
}

// pollPeriod is how often the tests poll for a condition.
const pollPeriod = 10 * time.Millisecond

// eventually polls for a change that Kubernetes makes in the background.
func eventually(ctx context.Context, t *testing.T, done func() bool) {
	t.Helper()
	require.NoError(t, wait.PollUntilContextTimeout(ctx, pollPeriod, wait.ForeverTestTimeout, true,
		func(context.Context) (bool, error) { return done(), nil }))
}

// setFeatureGate sets a feature gate of Kubernetes for one test.
func setFeatureGate(t *testing.T, feature featuregate.Feature, on bool) {
	t.Helper()
	featuregatetesting.SetFeatureGateDuringTest(t, utilfeature.DefaultFeatureGate, feature, on)
}

// swappableTransformer wraps a transformer that a suite can replace while the store is in use.
type swappableTransformer struct {
	current atomic.Pointer[value.Transformer]
}

func newSwappable(t value.Transformer) *swappableTransformer {
	s := &swappableTransformer{}
	s.current.Store(&t)
	return s
}

// set replaces the transformer, and returns a function that restores the previous one.
func (s *swappableTransformer) set(t value.Transformer) func() {
	old := s.current.Swap(&t)
	return func() { s.current.Store(old) }
}

func (s *swappableTransformer) get() value.Transformer { return *s.current.Load() }

func (s *swappableTransformer) TransformFromStorage(ctx context.Context, data []byte, dataCtx value.Context) ([]byte, bool, error) {
	return s.get().TransformFromStorage(ctx, data, dataCtx)
}

func (s *swappableTransformer) TransformToStorage(ctx context.Context, data []byte, dataCtx value.Context) ([]byte, error) {
	return s.get().TransformToStorage(ctx, data, dataCtx)
}

// testPrefix is the prefix that newPrefixTransformer adds to each value.
const testPrefix = "test!"

func newPrefixTransformer() *storagetesting.PrefixTransformer {
	return storagetesting.NewPrefixTransformer([]byte(testPrefix), false)
}

// withPrefixTransformer is a store that lets a suite change the PrefixTransformer. The store must have been created
// with newPrefixTransformer.
type withPrefixTransformer struct {
	storage.Interface

	transformer *swappableTransformer
}

func (s *withPrefixTransformer) UpdatePrefixTransformer(modify storagetesting.PrefixTransformerModifier) func() {
	// Start from a fresh transformer, because copying the current one would race with the cache's background reads.
	return s.transformer.set(modify(newPrefixTransformer()))
}

// withTransformerOverride is a store that lets a test replace its transformer.
type withTransformerOverride struct {
	storage.Interface

	transformer *swappableTransformer
}

func (s *withTransformerOverride) UpdateTransformer(modify storagetesting.TransformerModifier) func() {
	return s.transformer.set(modify(s.transformer.get()))
}

var errSynthetic = errors.New("synthetic error")

// failingTransformer is a Transformer whose reads return an error while failingTransformer.fail is set.
type failingTransformer struct {
	value.Transformer

	fail atomic.Bool
}

func (f *failingTransformer) TransformFromStorage(ctx context.Context, data []byte, dataCtx value.Context) ([]byte, bool, error) {
	if f.fail.Load() {
		return nil, false, errSynthetic
	}
	return f.Transformer.TransformFromStorage(ctx, data, dataCtx)
}

// failingCodec fails to decode while fail is set.
type failingCodec struct {
	runtime.Codec

	fail atomic.Bool
}

func (f *failingCodec) Decode(data []byte, defaults *schema.GroupVersionKind, into runtime.Object) (runtime.Object, *schema.GroupVersionKind, error) {
	if f.fail.Load() {
		return nil, nil, errSynthetic
	}
	return f.Codec.Decode(data, defaults, into)
}

// corruptObject returns the etcd3 store's error for an unreadable object. The error's type is unexported, so
// corruptObject makes package etcd3 produce the error.
func corruptObject(t *testing.T) error {
	t.Helper()
	broken := &failingTransformer{}
	broken.fail.Store(true)
	_, _, err := etcd3.WithCorruptObjErrorHandlingTransformer(broken).TransformFromStorage(t.Context(), nil, value.DefaultContext{})
	require.Error(t, err)
	return err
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
