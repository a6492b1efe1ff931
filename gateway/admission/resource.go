package admission

import (
	"bytes"
	"maps"
	"strings"
	"sync/atomic"
)

// maxResources bounds the resources that are tracked separately; the rest count as "other". Kubernetes has
// about eighty built-in resources; custom resources add to that.
const maxResources = 1 << 9

// other is the name of the catch-all resource. It counts the requests for keys outside any resource, and for resources
// that are not tracked because maxResources is reached.
const other = "other"

// resource holds the limiter's state for one resource. Its name is its path in kube-apiserver's keys: pods,
// minions, services/specs, example.com/widgets.
type resource struct {
	name string
	// gate enforces the resource's own limit. It is nil if the resource has no limit.
	gate *gate
	// whole is the estimate for lists of the whole resource, and part is the estimate for all other lists.
	whole, part estimate

	counts [classes]counts
	// swept is the total number of requests that the resource had received at the last Sweep. Limiter.mu guards it.
	swept int64
}

// counts holds the request counters of one resource and class.
type counts struct {
	executing, seats, waiting atomic.Int64
	dispatched                atomic.Int64
	rejected                  [reasons]atomic.Int64
}

// resourceOf returns the resource of a key. It allocates only for a new resource.
func (l *Limiter) resourceOf(key []byte) *resource {
	name, _ := l.prefix.ResourceOf(key)
	known := *l.resources.Load()
	if r := known[string(name)]; r != nil {
		return r
	}
	// A resource that is really named "other" is also counted in l.other. If it were tracked separately, both would
	// export metrics with the same labels.
	if len(known) >= maxResources || !plain(name) || string(name) == other {
		return l.other
	}
	return l.addResource(string(name), 0)
}

// addResource adds a resource. If limit is positive, the resource gets its own gate.
func (l *Limiter) addResource(name string, limit int) *resource {
	l.mu.Lock()
	defer l.mu.Unlock()
	known := *l.resources.Load()
	if r := known[name]; r != nil {
		return r
	}
	r := &resource{name: name}
	if limit > 0 {
		r.gate = newGate("resource "+name, limit, l.clock)
	}
	grown := maps.Clone(known)
	grown[name] = r
	l.resources.Store(&grown)
	return r
}

// Sweep forgets the resources that had no request since the previous call, such as those of deleted CRDs. Their
// metrics disappear, and they no longer count towards maxResources. A resource with a limit is never forgotten.
func (l *Limiter) Sweep() {
	l.mu.Lock()
	defer l.mu.Unlock()
	kept := maps.Clone(*l.resources.Load())
	maps.DeleteFunc(kept, func(_ string, r *resource) bool {
		var requests, present int64
		for class := range r.counts {
			n := &r.counts[class]
			requests += n.dispatched.Load() + n.rejectedAll()
			present += n.executing.Load() + n.waiting.Load()
		}
		idle := requests == r.swept && present == 0
		r.swept = requests
		return idle && r.gate == nil
	})
	l.resources.Store(&kept)
}

// isWhole reports whether a list that begins at key covers its whole resource.
func (l *Limiter) isWhole(key []byte, r *resource) bool {
	return r != l.other && len(key) > 0 && len(l.prefix.ResourcePath(key)) == len(key)
}

// plain reports whether name is safe to use as a metric label. Names come from keys, which can contain any bytes.
func plain(name []byte) bool {
	const maxNameBytes = 128
	return len(name) > 0 && len(name) <= maxNameBytes && bytes.IndexFunc(name, func(r rune) bool {
		return (r < 'a' || r > 'z') && (r < '0' || r > '9') && !strings.ContainsRune(".-/", r)
	}) < 0
}
