package operators

import (
	"context"
	"strconv"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/meta"
	"k8s.io/apimachinery/pkg/apis/meta/internalversion"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/apiserver/pkg/registry/rest"

	"github.com/pebbledash/pebbledash/gateway/operators/v1alpha1"
	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/terminal"
)

// watchInterval is how often a watch checks for changes.
const watchInterval = time.Second

// kind describes one kind of object: its names, and the columns that kubectl shows for it.
type kind struct {
	singular, plural string
	shortNames       []string
	newObject        func() runtime.Object
	newList          func() runtime.Object
	columns          []metav1.TableColumnDefinition
	// cells returns an object's value for each column.
	cells func(object) []any
}

// storage lets k8s.io/apiserver read and watch a [collection].
type storage struct {
	kind
	collection *collection
	clock      clock.Clock
	gate       *gate
	// visible reports whether the caller may see an object. It is nil if all objects are visible to all callers.
	visible func(context.Context, object) bool
}

var _ interface {
	rest.Storage
	rest.Scoper
	rest.SingularNameProvider
	rest.ShortNamesProvider
	rest.Getter
	rest.Lister
	rest.Watcher
} = (*storage)(nil)

// New implements rest.Storage.
func (k *kind) New() runtime.Object { return k.newObject() }

// Destroy implements rest.Storage.
func (*kind) Destroy() {}

// NewList implements rest.Lister.
func (k *kind) NewList() runtime.Object { return k.newList() }

// NamespaceScoped implements rest.Scoper.
func (*storage) NamespaceScoped() bool { return false }

// GetSingularName implements rest.SingularNameProvider.
func (k *kind) GetSingularName() string { return k.singular }

// ShortNames implements rest.ShortNamesProvider.
func (k *kind) ShortNames() []string { return k.shortNames }

// Get implements rest.Getter.
func (s *storage) Get(ctx context.Context, name string, _ *metav1.GetOptions) (runtime.Object, error) {
	all, _, err := s.collection.list(ctx)
	if err != nil {
		return nil, err
	}
	for _, o := range all {
		if o.GetName() == name && s.isVisible(ctx, o) {
			return o.DeepCopyObject(), nil
		}
	}
	return nil, apierrors.NewNotFound(v1alpha1.GroupVersion.WithResource(s.plural).GroupResource(), name)
}

// List implements rest.Lister.
func (s *storage) List(ctx context.Context, options *internalversion.ListOptions) (runtime.Object, error) {
	all, version, err := s.collection.list(ctx)
	if err != nil {
		return nil, err
	}
	var chosen []runtime.Object
	for _, o := range all {
		if selects(options, o) && s.isVisible(ctx, o) {
			chosen = append(chosen, o.DeepCopyObject())
		}
	}
	list := s.newList()
	if err := meta.SetList(list, chosen); err != nil {
		return nil, err
	}
	m, err := meta.ListAccessor(list)
	if err != nil {
		return nil, err
	}
	m.SetResourceVersion(strconv.FormatUint(version, 10))
	return list, nil
}

func (s *storage) isVisible(ctx context.Context, o object) bool {
	return s.visible == nil || s.visible(ctx, o)
}

// selects reports whether an object matches the request's label and field selectors.
func selects(options *internalversion.ListOptions, o object) bool {
	if options == nil {
		return true
	}
	if l := options.LabelSelector; l != nil && !l.Matches(labels.Set(o.GetLabels())) {
		return false
	}
	f := options.FieldSelector
	return f == nil || f.Matches(fields.Set{"metadata.name": o.GetName(), "metadata.namespace": ""})
}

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
	} else {
		version, bad := strconv.ParseUint(options.ResourceVersion, 10, 64)
		if bad != nil {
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
		status := apierrors.NewInternalError(err).Status()
		if known, ok := err.(apierrors.APIStatus); ok {
			status = known.Status()
		}
		w.send(ctx, watch.Event{Type: watch.Error, Object: &status})
	}
}

func (w *watcher) follow(ctx context.Context, events []watch.Event) error {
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

// ConvertToTable implements rest.TableConvertor.
func (k *kind) ConvertToTable(_ context.Context, in runtime.Object, options runtime.Object) (*metav1.Table, error) {
	table := &metav1.Table{}
	if o, ok := options.(*metav1.TableOptions); !ok || !o.NoHeaders {
		table.ColumnDefinitions = k.columns
	}
	row := func(o runtime.Object) error {
		if one, ok := o.(object); ok {
			cells := k.cells(one)
			for i, cell := range cells {
				if text, ok := cell.(string); ok {
					cells[i] = terminal.EscapeLine(text) // kubectl escapes only some control characters.
				}
			}
			table.Rows = append(table.Rows, metav1.TableRow{Cells: cells, Object: runtime.RawExtension{Object: o}})
		}
		return nil
	}
	if !meta.IsListType(in) {
		if o, err := meta.Accessor(in); err == nil {
			table.ResourceVersion = o.GetResourceVersion()
		}
		return table, row(in)
	}
	if m, err := meta.ListAccessor(in); err == nil {
		table.ResourceVersion, table.Continue = m.GetResourceVersion(), m.GetContinue()
	}
	return table, meta.EachListItem(in, row)
}
