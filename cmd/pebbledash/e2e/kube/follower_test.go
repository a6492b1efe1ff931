//go:build linux

package kube

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"sync"

	"github.com/pebbledash/pebbledash/pkg/testing/kubeclient"
)

// errStop is returned by a follower's callback to stop the follower.
var errStop = errors.New("seen enough")

// follower is a watch that resumes from its last revision, as in a client library. If kube-apiserver refuses to resume,
// the follower fails, because events could be lost.
type follower struct {
	api   *api
	path  string
	query []string

	// reopened counts how often the watch was reopened. Read it only after run has returned.
	reopened int
}

// run calls onEvent for each event except bookmarks, until ctx ends or onEvent returns an error. If that error is
// errStop, run returns nil.
func (f *follower) run(ctx context.Context, revision string, onEvent func(event) error) error {
	for first := true; ; first = false {
		if !first {
			f.reopened++
		}
		query := append([]string{"resourceVersion", revision, "allowWatchBookmarks", "true"}, f.query...)
		w, err := f.api.watch(ctx, f.path, query...)
		switch {
		case ctx.Err() != nil:
			return nil
		case isStoreDown(err):
			pause(ctx)
			continue
		case err != nil:
			return fmt.Errorf("watch of %s from %s: %w", f.path, revision, err)
		}
		revision, err = f.read(w, revision, onEvent)
		w.close()
		switch {
		case errors.Is(err, errStop), ctx.Err() != nil:
			return nil
		case isStoreDown(err):
			pause(ctx) // As in etcd, a watch ends while the store has no leader.
		case err != nil:
			return fmt.Errorf("watch of %s, at %s: %w", f.path, revision, err)
		}
	}
}

// isStoreDown reports whether kube-apiserver refused a request because its store is unavailable.
func isStoreDown(err error) bool {
	return kubeclient.HasCode(err, http.StatusInternalServerError) || kubeclient.HasCode(err, http.StatusServiceUnavailable) ||
		kubeclient.HasCode(err, http.StatusGatewayTimeout) || kubeclient.HasCode(err, http.StatusTooManyRequests)
}

// read reads a watch to its end, and returns the revision from which to resume.
func (f *follower) read(w *watch, revision string, onEvent func(event) error) (string, error) {
	for {
		e, err := w.next()
		if err != nil {
			return revision, nil // kube-apiserver may end a watch at any time.
		}
		if e.Type == "ERROR" {
			return revision, &kubeclient.Error{Code: e.Object.Code, Reason: e.Object.Reason, Message: e.Object.Message}
		}
		if older, err := revisionDecreased(revision, e.Object.Metadata.ResourceVersion); err != nil || older {
			return revision, fmt.Errorf("%s after revision %s (%w)", e, revision, errors.Join(err, errOrder))
		}
		revision = e.Object.Metadata.ResourceVersion
		if e.Type == "BOOKMARK" {
			continue
		}
		if err := onEvent(e); err != nil {
			return revision, err
		}
	}
}

var errOrder = errors.New("the resourceVersions of a watch must not decrease")

// revisionDecreased reports whether revision next is before prev.
func revisionDecreased(prev, next string) (bool, error) {
	l, err := strconv.ParseInt(prev, 10, 64)
	if err != nil {
		return false, err
	}
	n, err := strconv.ParseInt(next, 10, 64)
	return n < l, err
}

// ledger records the objects of one collection. They come either from write responses or from a watch.
type ledger struct {
	mu       sync.Mutex
	changed  *sync.Cond        // uses mu
	versions map[string]string // name to resourceVersion; guarded by mu
}

func newLedger() *ledger {
	l := &ledger{versions: map[string]string{}}
	l.changed = sync.NewCond(&l.mu)
	return l
}

// record adds an object to the ledger. It fails if the name is already recorded.
func (l *ledger) record(o *object) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if earlier, ok := l.versions[o.Metadata.Name]; ok {
		return fmt.Errorf("%s was recorded at revision %s, and again at %s", o.Metadata.Name, earlier, o.Metadata.ResourceVersion)
	}
	l.versions[o.Metadata.Name] = o.Metadata.ResourceVersion
	l.changed.Broadcast()
	return nil
}

func (l *ledger) len() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.versions)
}

// snapshot returns a copy of l.versions.
func (l *ledger) snapshot() map[string]string {
	l.mu.Lock()
	defer l.mu.Unlock()
	copied := make(map[string]string, len(l.versions))
	for name, revision := range l.versions {
		copied[name] = revision
	}
	return copied
}

// wait blocks until cond returns true, or ctx ends.
func (l *ledger) wait(ctx context.Context, cond func(versions map[string]string) bool) error {
	stop := context.AfterFunc(ctx, func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.changed.Broadcast()
	})
	defer stop()
	l.mu.Lock()
	defer l.mu.Unlock()
	for !cond(l.versions) {
		if err := context.Cause(ctx); err != nil {
			return fmt.Errorf("with %d objects recorded: %w", len(l.versions), err)
		}
		l.changed.Wait()
	}
	return nil
}
