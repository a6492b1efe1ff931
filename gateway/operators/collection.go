package operators

import (
	"context"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"

	"k8s.io/apimachinery/pkg/api/equality"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/watch"
)

// object is any of the API types in package v1alpha1.
type object interface {
	runtime.Object
	metav1.Object
}

// maxDeletedObjects limits how many deletions a [collection] remembers for watches.
const maxDeletedObjects = 64

// collection holds the objects of one kind. On each request, it calls load() for the current objects, and gives the
// changed ones a new resource version.
type collection struct {
	// load returns the current objects, without resource versions.
	load func(context.Context) ([]object, error)

	// mu guards the fields below, and is held while load runs.
	mu      sync.Mutex
	version uint64
	// oldest is the earliest resource version from which a watch can start. The collection remembers every
	// deletion after that version.
	oldest  uint64
	objects map[string]object
	deleted []object
}

// newCollection returns a collection whose resource versions start at firstVersion.
//
// firstVersion must be higher than any version handed out before the server restarted. A client that resumes an old
// watch is then told that its version has expired, and lists again.
func newCollection(firstVersion uint64, load func(context.Context) ([]object, error)) *collection {
	return &collection{load: load, version: firstVersion, oldest: firstVersion, objects: map[string]object{}}
}

func versionOf(o metav1.Object) uint64 {
	v, _ := strconv.ParseUint(o.GetResourceVersion(), 10, 64) // always a number; set by stampLocked
	return v
}

// list returns the objects sorted by name, and the version of the list. The caller must not change the objects.
func (c *collection) list(ctx context.Context) ([]object, uint64, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if err := c.refreshLocked(ctx); err != nil {
		return nil, 0, err
	}
	byName := func(a, b object) int { return strings.Compare(a.GetName(), b.GetName()) }
	return slices.SortedFunc(maps.Values(c.objects), byName), c.version, nil
}

func (c *collection) refreshLocked(ctx context.Context) error {
	current, err := c.load(ctx)
	if err != nil {
		return err
	}
	seen := map[string]bool{}
	for _, o := range current {
		seen[o.GetName()] = true
		if before := c.objects[o.GetName()]; before != nil {
			o.SetResourceVersion(before.GetResourceVersion())
			if equality.Semantic.DeepEqual(o, before) {
				continue
			}
		}
		c.stampLocked(o)
		c.objects[o.GetName()] = o
	}
	for name, o := range c.objects {
		if seen[name] {
			continue
		}
		last, _ := o.DeepCopyObject().(object)
		c.stampLocked(last)
		delete(c.objects, name)
		if c.deleted = append(c.deleted, last); len(c.deleted) > maxDeletedObjects {
			c.oldest = versionOf(c.deleted[0])
			c.deleted = slices.Delete(c.deleted, 0, 1)
		}
	}
	return nil
}

func (c *collection) stampLocked(o object) {
	c.version++
	o.SetResourceVersion(strconv.FormatUint(c.version, 10))
}

// since returns the watch events that are newer than the given resource version, oldest first. It also returns the
// current resource version.
func (c *collection) since(ctx context.Context, version uint64) ([]watch.Event, uint64, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if err := c.refreshLocked(ctx); err != nil {
		return nil, 0, err
	}
	if version < c.oldest || version > c.version {
		return nil, 0, apierrors.NewResourceExpired("the resource version is too old, or belongs to another member")
	}
	var events []watch.Event
	for _, o := range c.objects {
		if versionOf(o) > version {
			// NB: a new object is also sent as Modified. Clients treat that as an addition.
			events = append(events, watch.Event{Type: watch.Modified, Object: o})
		}
	}
	for _, o := range c.deleted {
		if versionOf(o) > version {
			events = append(events, watch.Event{Type: watch.Deleted, Object: o})
		}
	}
	slices.SortFunc(events, func(a, b watch.Event) int {
		x, _ := a.Object.(object)
		y, _ := b.Object.(object)
		return int(versionOf(x)) - int(versionOf(y))
	})
	return events, c.version, nil
}
