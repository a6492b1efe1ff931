package operators

import (
	"context"
	"errors"
	"runtime/debug"
	"strconv"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/apis/meta/internalversion"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/watch"
)

// watchInterval is how often a watch checks for changes.
const watchInterval = time.Second

// Watch implements rest.Watcher.
func (s *storage) Watch(ctx context.Context, options *internalversion.ListOptions) (watch.Interface, error) {
	w := &watcher{storage: s, options: options, events: make(chan watch.Event)}
	w.out = watch.NewProxyWatcher(w.events)
	var first []watch.Event
	var err error
	initial := options != nil && options.SendInitialEvents != nil && *options.SendInitialEvents
	if options == nil || options.ResourceVersion == "" || options.ResourceVersion == "0" || initial {
		// Send the current objects first. NB: k8s.io/apiserver panics if we send a bookmark to a client that does not
		// allow bookmarks.
		first, err = w.begin(ctx, initial && options.AllowWatchBookmarks)
		if options != nil && options.SendInitialEvents != nil && !initial {
			first = nil // The client wants only later changes.
		}
	} else {
		version, parseErr := strconv.ParseUint(options.ResourceVersion, 10, 64)
		if parseErr != nil {
			return nil, apierrors.NewBadRequest("the resource version is not a number")
		}
		first, w.version, err = s.collection.since(ctx, version)
	}
	if err != nil {
		return nil, err
	}
	go w.run(ctx, first)
	return w.out, nil
}

// watcher holds the state of one watch.
type watcher struct {
	storage *storage
	options *internalversion.ListOptions
	events  chan watch.Event
	out     *watch.ProxyWatcher
	// version is the last resource version that the client has received.
	version uint64
}

// begin returns the watch's initial events.
func (w *watcher) begin(ctx context.Context, bookmark bool) ([]watch.Event, error) {
	all, version, err := w.storage.collection.list(ctx)
	if err != nil {
		return nil, err
	}
	w.version = version
	var events []watch.Event
	for _, o := range all {
		events = append(events, watch.Event{Type: watch.Added, Object: o})
	}
	if mark, ok := w.storage.newObject().(object); ok && bookmark {
		mark.SetResourceVersion(strconv.FormatUint(version, 10))
		mark.SetAnnotations(map[string]string{metav1.InitialEventsAnnotationKey: "true"})
		events = append(events, watch.Event{Type: watch.Bookmark, Object: mark})
	}
	return events, nil
}

// run sends events until the client or the server ends the watch, or the user is no longer authorized.
func (w *watcher) run(ctx context.Context, events []watch.Event) {
	defer close(w.events)
	if err := w.follow(ctx, events); err != nil && ctx.Err() == nil {
		w.send(ctx, watch.Event{Type: watch.Error, Object: &asStatus(err).ErrStatus})
	}
}

func (w *watcher) follow(ctx context.Context, events []watch.Event) (err error) {
	// Recover here, because withRecovery covers only the handler's goroutine.
	defer func() {
		if cause := recover(); cause != nil {
			w.storage.log.Error("a watch of the operators' API panicked", "panic", cause, "stack", string(debug.Stack()))
			err = errors.New("see the member's log")
		}
	}()
	ticker := w.storage.clock.NewTicker(watchInterval)
	defer ticker.Stop()
	for {
		// Check permissions after the events are read. Otherwise a user could receive an event that happened after
		// their permission was revoked.
		checked, err := w.storage.gate.recheck(ctx)
		if err != nil {
			return err
		}
		for _, e := range events {
			if !w.send(checked, e) {
				return nil
			}
		}
		select {
		case <-ticker.C():
		case <-w.out.StopChan():
			return nil
		case <-ctx.Done():
			return nil
		}
		if events, w.version, err = w.storage.collection.since(ctx, w.version); err != nil {
			return err
		}
	}
}

// send sends e to the client, and returns false if the watch has ended. It skips objects that the client has not
// selected or must not see.
func (w *watcher) send(ctx context.Context, e watch.Event) bool {
	if o, ok := e.Object.(object); ok {
		if e.Type != watch.Bookmark && (!selects(w.options, o) || !w.storage.isVisible(ctx, o)) {
			return true
		}
		e.Object = o.DeepCopyObject()
	}
	select {
	case w.events <- e:
		return true
	case <-w.out.StopChan():
		return false
	case <-ctx.Done():
		return false
	}
}
