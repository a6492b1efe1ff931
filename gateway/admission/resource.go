package admission

import (
	"bytes"
	"cmp"
	"maps"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/pebbledash/pebbledash/storage/route"
)

// maxResources limits how many resources are tracked separately. Kubernetes has about eighty built-in ones.
const maxResources = 1 << 9

// otherName is the name of the catch-all resource. It covers keys outside any resource, and resources beyond
// maxResources.
const otherName = "other"

// resource holds the limiter's state for one resource. A resource is named by its path in kube-apiserver's keys.
// Examples are "pods", "minions", "services/specs" and "example.com/widgets".
type resource struct {
	name string
	// gate enforces the resource's own limit. It is nil if the resource has no limit.
	gate *gate
	// wholeEstimate is the size estimate for lists that cover the entire resource.
	wholeEstimate estimate
	// partialEstimate is the size estimate for lists that cover a subset of the resource, such as one namespace.
	partialEstimate estimate

	counts [numClasses]counts
	// requestsAtSweep is the resource's total request count at the last Sweep. Limiter.mu guards it.
	requestsAtSweep int64
}

// counts holds the request counters of one resource and one request [Class].
type counts struct {
	executing, seats, waiting atomic.Int64
	dispatched                atomic.Int64
	rejected                  [numReasons]atomic.Int64
}

// resourceOf returns the resource of a key. It allocates only for a new resource.
func (l *Limiter) resourceOf(key []byte) *resource {
	name, _ := l.planes.ResourceOf(key)
	resources := *l.resources.Load()
	if r := resources[string(name)]; r != nil {
		return r
	}
	// A real resource named "other" is not tracked separately. Its metric labels would collide with those of l.other.
	if len(resources) >= maxResources || !isSafeLabel(name) || string(name) == otherName {
		return l.other
	}
	return l.addResource(string(name), 0)
}

// addResource starts tracking a resource. A positive limit caps the seats that the resource's requests may hold
// together.
func (l *Limiter) addResource(name string, limit int) *resource {
	l.mu.Lock()
	defer l.mu.Unlock()
	resources := *l.resources.Load()
	if r := resources[name]; r != nil {
		return r
	}
	r := &resource{name: name}
	if limit > 0 {
		r.gate = newGate("resource "+labelOf(name), limit, l.clock)
	}
	updated := maps.Clone(resources)
	updated[name] = r
	l.resources.Store(&updated)
	return r
}

// Sweep forgets the resources that have been idle since the previous Sweep, such as deleted CRDs. Resources with a
// limit are kept.
func (l *Limiter) Sweep() {
	l.mu.Lock()
	defer l.mu.Unlock()
	resources := maps.Clone(*l.resources.Load())
	maps.DeleteFunc(resources, func(_ string, r *resource) bool {
		var requests, numActive int64
		for class := range r.counts {
			n := &r.counts[class]
			requests += n.dispatched.Load() + n.totalRejected()
			numActive += n.executing.Load() + n.waiting.Load()
		}
		idle := requests == r.requestsAtSweep && numActive == 0
		r.requestsAtSweep = requests
		return idle && r.gate == nil
	})
	l.resources.Store(&resources)
}

// isWhole reports whether a list that begins at the given key covers its whole resource.
func (l *Limiter) isWhole(key []byte, r *resource) bool {
	return r != l.other && len(key) > 0 && len(l.planes.ResourcePath(key)) == len(key)
}

// isSafeLabel reports whether name is safe to use as a metric label. Names come from keys, which can contain any bytes.
func isSafeLabel(name []byte) bool {
	const maxNameBytes = 128
	return len(name) > 0 && len(name) <= maxNameBytes && bytes.IndexFunc(name, func(r rune) bool {
		return (r < 'a' || r > 'z') && (r < '0' || r > '9') && !strings.ContainsRune(".-/", r)
	}) < 0
}

// labelOf returns what metrics and dumps call the resource at a path: kubectl's name, such as "nodes" for "minions". A path
// at which Kubernetes stores nothing, such as "nodes", gets a trailing slash instead, so that no two labels are equal.
func labelOf(path string) string {
	name := route.KubectlName(path)
	literal := name
	if resource, group, ok := strings.Cut(name, "."); ok {
		literal = group + "/" + resource
	}
	if stored, err := route.PathOf(literal); err != nil || stored != path {
		return path + "/"
	}
	return name
}

// allResources returns the resources, sorted by name.
func (l *Limiter) allResources() []*resource {
	resources := *l.resources.Load()
	list := slices.SortedFunc(maps.Values(resources), func(a, b *resource) int { return cmp.Compare(a.name, b.name) })
	return append(list, l.other)
}

func (c *counts) totalRejected() int64 {
	var sum int64
	for cause := range c.rejected {
		sum += c.rejected[cause].Load()
	}
	return sum
}
