package operators

import (
	"bytes"
	"cmp"
	"context"
	"sync"
	"sync/atomic"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/pebbledash/pebbledash/gateway/objects"
	"github.com/pebbledash/pebbledash/gateway/objects/search"
	"github.com/pebbledash/pebbledash/gateway/operators/v1alpha1"
	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/route"
)

const (
	// Counting all keys is expensive, so the server waits between counts. It waits countIntervalFactor times as long as
	// the last count took. After a successful count, it waits for at least minCountInterval.
	countIntervalFactor = 30
	minCountInterval    = 10 * time.Second
	// maxShares is how many namespaces and how many field managers are shown for each resource.
	maxShares = 10
)

// counter counts the stored keys by resource.
type counter struct {
	// lifetime ends when the server stops.
	lifetime context.Context //nolint:containedctx // It is the server's.
	source   Source
	routes   *route.Table
	planes   *route.Planes
	chooser  *planeChooser
	clock    clock.Clock
	// paths maps the name of each resource to the prefix of its keys, or to "" if they have no common prefix.
	paths sync.Map
	// tallies holds the result of the last successful count, by resource name. It must not be modified.
	tallies atomic.Pointer[map[string]tally]
	// planeTallies holds the same count for each control plane.
	planeTallies atomic.Pointer[map[route.Prefix]map[string]tally]

	// mu guards the fields below, and is held during a count.
	mu          sync.Mutex
	last        []object
	err         error     // the error of the last count
	nextCountAt time.Time // the earliest time of the next count
}

// tally counts the keys of one resource.
type tally struct {
	// keyPrefix is the common prefix of the keys, such as /registry/pods/, or "".
	keyPrefix  string
	status     v1alpha1.StoredResourceStatus
	namespaces map[string]*v1alpha1.Share
	managers   map[string]*v1alpha1.Share
}

// load counts the stored keys, and returns a StoredResource for each resource. If the last count is recent, it reuses
// that count's result.
//
// The count continues if the request is canceled, so that a client that times out gets the result when it retries.
func (c *counter) load(context.Context) ([]object, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	began := c.clock.Now()
	if began.Before(c.nextCountAt) {
		return copies(c.last), c.err
	}
	tallies, byPlane, err := c.count(c.lifetime)
	now := c.clock.Now()
	c.last = nil
	c.err = err
	if err != nil {
		// Do not apply minCountInterval here, so that a count that failed quickly can be retried quickly.
		c.nextCountAt = now.Add(countIntervalFactor * now.Sub(began))
		return nil, err
	}
	all := finish(tallies, now)
	planes := map[route.Prefix]map[string]tally{}
	for name, t := range all {
		c.paths.Store(name, t.keyPrefix)
		c.last = append(c.last, &v1alpha1.StoredResource{ObjectMeta: metav1.ObjectMeta{Name: name}, Status: t.status})
	}
	for prefix, own := range byPlane {
		planes[prefix] = finish(own, now)
	}
	c.planeTallies.Store(&planes)
	c.tallies.Store(&all)
	c.nextCountAt = now.Add(max(minCountInterval, countIntervalFactor*now.Sub(began)))
	return copies(c.last), nil
}

// finish completes the tallies of a count, and returns them by resource name.
func finish(byPath map[string]*tally, now time.Time) map[string]tally {
	byName := map[string]tally{}
	for path, t := range byPath {
		t.status.CountedAt = metav1.NewTime(now.Truncate(time.Second))
		t.status.Namespaces, t.status.FieldManagers = t.rankings()
		byName[cmp.Or(search.ResourceName("/", path), route.OtherName)] = *t
	}
	return byName
}

// add adds the figures of one version.
func (t *tally) add(more *v1alpha1.StoredResourceStatus, namespace, manager string) {
	t.status.Keys += more.Keys
	t.status.Bytes += more.Bytes
	t.status.Writes += more.Writes
	t.status.HistoryBytes += more.HistoryBytes
	t.status.NoOpWrites += more.NoOpWrites
	for _, s := range [...]*v1alpha1.Share{share(t.namespaces, namespace), share(t.managers, manager)} {
		if s != nil {
			s.Keys += more.Keys
			s.Bytes += more.Bytes
			s.Writes += more.Writes
		}
	}
}

// copies returns deep copies of the given objects, so that the caller can set their resource versions.
func copies(all []object) []object {
	out := make([]object, 0, len(all))
	for _, o := range all {
		if o, ok := o.DeepCopyObject().(object); ok {
			out = append(out, o)
		}
	}
	return out
}

// count reads every stored version once, and returns a tally for each resource, by its path. It counts the control plane
// that [route.Choose] selects. If that is ambiguous, it adds up all control planes. The second result has each
// control plane by itself.
func (c *counter) count(ctx context.Context) (tallies map[string]*tally, byPlane map[route.Prefix]map[string]*tally, err error) {
	since := c.source.Compacted() + 1
	tallies = map[string]*tally{}
	byPlane = map[route.Prefix]map[string]*tally{}
	for _, p := range c.planes.All() {
		byPlane[p] = map[string]*tally{}
	}
	chosen, _ := route.Choose(c.planes.Configured(), c.planes.Seen())
	// prevVer is a copy of the version that the scan visited last. The scan visits each key's versions from the newest
	// to the oldest.
	var prevVer mvcc.Version
	err = c.source.EachVersion(ctx, func(v *mvcc.Version) error {
		isNewest := !bytes.Equal(v.Key, prevVer.Key)
		isLive := isNewest && !v.Tombstone
		isOld := !isNewest && !v.Tombstone && prevVer.Rev.Main >= since
		isWrite := v.Rev.Main >= since
		if isLive || isOld || isWrite {
			size := int64(len(v.Key) + len(v.Value))
			manager := ""
			if !v.Tombstone && (isLive || isWrite) {
				manager = objects.LastManager(v.Value)
			}
			var one v1alpha1.StoredResourceStatus
			if isLive {
				one.Keys = 1
				one.Bytes = size
			}
			if isWrite {
				one.Writes = 1
			}
			if isOld {
				one.HistoryBytes = size
				if !prevVer.Tombstone && prevVer.Head.Lease == v.Head.Lease && bytes.Equal(prevVer.Value, v.Value) {
					one.NoOpWrites = 1
				}
			}
			t, namespace := c.tally(tallies, chosen, v.Key, since)
			t.add(&one, namespace, manager)
			if plane := c.planes.Of(v.Key); byPlane[plane] != nil {
				t, namespace = c.tally(byPlane[plane], plane, v.Key, since)
				t.add(&one, namespace, manager)
			}
		}
		prevVer = mvcc.Version{
			Rev: v.Rev, Head: v.Head, Tombstone: v.Tombstone,
			Key: append(prevVer.Key[:0], v.Key...), Value: append(prevVer.Value[:0], v.Value...),
		}
		return ctx.Err()
	})
	return tallies, byPlane, err
}

// tally returns the map entry for the key's resource, and creates the entry if needed. It also returns the key's
// namespace.
func (c *counter) tally(tallies map[string]*tally, chosen route.Prefix, key []byte, since int64) (*tally, string) {
	prefix := chosen
	if prefix == "" {
		prefix = cmp.Or(c.planes.Of(key), c.planes.Configured())
	}
	ref := search.ObjectRefOf(prefix, key)
	t := tallies[string(ref.Path)]
	if t == nil {
		t = &tally{namespaces: map[string]*v1alpha1.Share{}, managers: map[string]*v1alpha1.Share{}}
		t.status.HistorySince = since
		t.status.Group = c.groupOf(key)
		if chosen != "" {
			t.keyPrefix = string(chosen.ResourcePath(key))
		}
		tallies[string(ref.Path)] = t
	}
	return t, string(ref.Namespace)
}

func (c *counter) groupOf(key []byte) string {
	id := c.routes.Of(key)
	for _, g := range c.routes.Groups() {
		if g.ID == id {
			return g.Name
		}
	}
	return route.CoreName
}
