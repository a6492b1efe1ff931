package kubestorage

import (
	"context"
	"slices"
	"strings"
	"sync"

	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/util/wait"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/apiserver/pkg/apis/example"
	"k8s.io/apiserver/pkg/storage"
)

// Some of Kubernetes' suites assume an idle machine. The store wrappers in this file make them pass on a busy one.

// maxUnreadEvents exceeds the number of events that any suite leaves unread.
const maxUnreadEvents = 1000

// watchSyncStore is a store whose Create waits until all watches have received the new object. The watch semantics
// suites need this, because they wait only 0.15 seconds for the event.
type watchSyncStore struct {
	storage.Interface

	mu      sync.Mutex // guards watches
	watches []*prefetchWatch
}

// Watch implements storage.Interface.
func (s *watchSyncStore) Watch(ctx context.Context, key string, opts storage.ListOptions) (watch.Interface, error) {
	inner, err := s.Interface.Watch(ctx, key, opts)
	if err != nil {
		return nil, err
	}
	w := &prefetchWatch{
		Interface: inner, store: s, prefix: strings.TrimSuffix(key, "/") + "/",
		events: make(chan watch.Event, maxUnreadEvents), versions: map[string]bool{},
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.watches = append(s.watches, w)
	go w.forwardEvents()
	return w, nil
}

// Create implements storage.Interface.
func (s *watchSyncStore) Create(ctx context.Context, key string, obj, out runtime.Object, ttl uint64) error {
	if err := s.Interface.Create(ctx, key, obj, out, ttl); err != nil {
		return err
	}
	version := versionOf(out)
	return wait.PollUntilContextTimeout(ctx, pollPeriod, wait.ForeverTestTimeout, true, func(context.Context) (bool, error) {
		s.mu.Lock()
		defer s.mu.Unlock()
		return !slices.ContainsFunc(s.watches, func(w *prefetchWatch) bool {
			return strings.HasPrefix(key, w.prefix) && !w.has(version)
		}), nil
	})
}

// prefetchWatch reads events before its caller asks for them.
type prefetchWatch struct {
	watch.Interface

	store  *watchSyncStore
	prefix string
	events chan watch.Event

	mu sync.Mutex // guards versions; no other lock is taken while it is held
	// versions holds the resource versions of the received objects.
	versions map[string]bool
}

// ResultChan implements watch.Interface.
func (w *prefetchWatch) ResultChan() <-chan watch.Event { return w.events }

// Stop implements watch.Interface.
func (w *prefetchWatch) Stop() {
	w.Interface.Stop()
	w.store.mu.Lock()
	defer w.store.mu.Unlock()
	w.store.watches = slices.DeleteFunc(w.store.watches, func(o *prefetchWatch) bool { return o == w })
}

func (w *prefetchWatch) forwardEvents() {
	defer close(w.events)
	for e := range w.Interface.ResultChan() {
		w.events <- e
		w.mu.Lock()
		w.versions[versionOf(e.Object)] = true
		w.mu.Unlock()
	}
}

func (w *prefetchWatch) has(version string) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.versions[version]
}

// versionOf returns the resource version of a pod, which may be inside one of the cache's wrappers.
func versionOf(obj runtime.Object) string {
	if cached, ok := obj.(runtime.CacheableObject); ok {
		obj = cached.GetObject()
	}
	if recorded, ok := obj.(storage.WatchEventWithRecordTime); ok {
		obj = recorded.Unwrap()
	}
	if pod, ok := obj.(*example.Pod); ok {
		return pod.ResourceVersion
	}
	return ""
}

// noDeadlineStore is a store whose Create ignores the caller's deadline. The bookmarks suite allows only three seconds
// for a hundred calls of Create, and fails on a timeout.
type noDeadlineStore struct{ storage.Interface }

// Create implements storage.Interface.
func (s noDeadlineStore) Create(ctx context.Context, key string, obj, out runtime.Object, ttl uint64) error {
	return s.Interface.Create(context.WithoutCancel(ctx), key, obj, out, ttl)
}
