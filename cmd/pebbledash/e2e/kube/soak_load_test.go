//go:build linux

package kube

import (
	"context"
	"crypto/rand"
	"fmt"
	"maps"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/testing/kubeclient"
)

const (
	// The soak updates soakObjects config maps and as many Secrets, each once in a soakInterval.
	soakObjects  = 100
	soakInterval = 5 * time.Second
)

// soakLoad counts up in a fixed set of objects, so that a store without leaks stops growing.
type soakLoad struct {
	api       *api
	counters  []*counter
	informers []*informer
	stop      func()
	// writeMu is held for reading by each update. It guards the counters.
	writeMu                           sync.RWMutex
	numUpdates, numFailures, numLists atomic.Int64
}

// counter is an object with one writer.
type counter struct {
	path string
	// last is the newest version that the writer knows.
	last *object
}

// informer mirrors the resource versions of a collection.
type informer struct {
	path     string
	mu       sync.Mutex // guards versions
	versions dict
}

func (s *soak) startLoad(t *testing.T) *soakLoad {
	t.Helper()
	s.kubectl(t, "create", "namespace", nsShop)
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	l := &soakLoad{api: s.api, stop: func() { cancel(); running.Wait() }}
	t.Cleanup(l.stop)
	for _, kind := range []string{"ConfigMap", "Secret"} {
		in := &informer{path: "/api/v1/namespaces/" + nsShop + "/" + strings.ToLower(kind) + "s", versions: dict{}}
		l.informers = append(l.informers, in)
		running.Go(func() { assert.NoError(t, l.inform(ctx, in)) })
		for i := range soakObjects {
			o, err := s.api.create(ctx, in.path, object{APIVersion: "v1", Kind: kind, Metadata: metadata{Name: fmt.Sprint("counter-", i)}})
			require.NoError(t, err)
			c := &counter{path: in.path + "/" + o.Metadata.Name, last: o}
			l.counters = append(l.counters, c)
			running.Go(func() {
				for pauseFor(ctx, soakInterval*time.Duration(i)/soakObjects); ctx.Err() == nil && !t.Failed(); pauseFor(ctx, soakInterval) {
					assert.NoError(t, l.increment(ctx, c))
				}
			})
		}
	}
	running.Go(func() { // Events come and go with their leases.
		for i := 0; ctx.Err() == nil; i++ {
			e := object{APIVersion: "v1", Kind: "Event", Metadata: metadata{Name: fmt.Sprint("soak-", i)}, InvolvedObject: dict{"namespace": nsShop}}
			if _, err := s.api.create(ctx, "/api/v1/namespaces/"+nsShop+"/events", e); err != nil {
				l.numFailures.Add(1)
			}
			pause(ctx)
		}
	})
	return l
}

func countOf(o *object) int {
	n, _ := strconv.Atoi(o.Metadata.Annotations["count"]) // A new object has none.
	return n
}

// increment updates a counter on condition of its last version. It fails only if a write was lost or invented.
func (l *soakLoad) increment(ctx context.Context, c *counter) error {
	l.writeMu.RLock()
	defer l.writeMu.RUnlock()
	next := *c.last
	next.Metadata.Annotations = dict{"count": strconv.Itoa(countOf(c.last) + 1)}
	next.Data = dict{"text": strings.Repeat(rand.Text(), 40)}
	o, err := l.api.update(ctx, c.path, next)
	if err == nil {
		c.last = o
		l.numUpdates.Add(1)
		return nil
	}
	l.numFailures.Add(1)
	if o, err = l.api.get(ctx, c.path); err == nil {
		return c.adopt(o)
	}
	return nil // verify reads it again.
}

// adopt checks a version that was read. One update may have happened without an acknowledgment.
func (c *counter) adopt(o *object) error {
	if (o.Metadata.ResourceVersion == c.last.Metadata.ResourceVersion && maps.Equal(o.Data, c.last.Data)) || countOf(o) == countOf(c.last)+1 {
		c.last = o
		return nil
	}
	return fmt.Errorf("%s has the count %d at revision %s, after %d was acknowledged at %s",
		c.path, countOf(o), o.Metadata.ResourceVersion, countOf(c.last), c.last.Metadata.ResourceVersion)
}

// inform lists and watches. Like client-go, it lists again if kube-apiserver no longer has the revision.
func (l *soakLoad) inform(ctx context.Context, in *informer) error {
	for ; ctx.Err() == nil; pause(ctx) {
		list, err := l.api.get(ctx, in.path)
		if err != nil {
			continue
		}
		l.numLists.Add(1)
		counts := map[string]int{}
		note := func(o *object) {
			in.mu.Lock()
			defer in.mu.Unlock()
			in.versions[in.path+"/"+o.Metadata.Name] = o.Metadata.ResourceVersion
			counts[o.Metadata.Name] = countOf(o)
		}
		for i := range list.Items {
			note(&list.Items[i])
		}
		err = (&follower{api: l.api, path: in.path}).run(ctx, list.Metadata.ResourceVersion, func(e event) error {
			if before := counts[e.Object.Metadata.Name]; e.Type != "ADDED" && countOf(&e.Object) != before+1 {
				return fmt.Errorf("%s has the count %d after %d", e, countOf(&e.Object), before)
			}
			note(&e.Object)
			return nil
		})
		if !kubeclient.HasCode(err, http.StatusGone) {
			return err
		}
	}
	return nil
}

// verify waits for new updates, holds the writers, and compares what they know with the store and the informers.
func (l *soakLoad) verify(t *testing.T) {
	t.Helper()
	had := l.numUpdates.Load()
	waitFor(t, "updates", func() bool { return l.numUpdates.Load() >= had+int64(len(l.counters)) })
	l.writeMu.Lock()
	defer l.writeMu.Unlock()
	for i, c := range l.counters {
		poll(t, stepTimeout, "the informer to have "+c.path, func(ctx context.Context) bool {
			o, err := l.api.get(ctx, c.path)
			require.NoError(t, err)
			require.NoError(t, c.adopt(o))
			in := l.informers[i/soakObjects]
			in.mu.Lock()
			defer in.mu.Unlock()
			return in.versions[c.path] == o.Metadata.ResourceVersion
		})
	}
}
