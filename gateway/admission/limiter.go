package admission

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/maphash"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/protobuf/proto"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/route"
)

// The defaults of the flags, which are kube-apiserver's.
const (
	DefaultMaxInflight         = 400
	DefaultMaxMutatingInflight = 200
)

// maxLimit bounds the seats of any gate.
const maxLimit = 1 << 20

// Passwords may use at most 1/passwordShare of the processors.
const passwordShare = 4

// defaultMaxWait is how long kube-apiserver's own requests wait at most.
const defaultMaxWait = 15 * time.Second

// Config configures a Limiter.
type Config struct {
	// MaxInflight is the number of seats for reads, and MaxMutatingInflight for writes. 0 means no limit.
	MaxInflight, MaxMutatingInflight int
	// Resources has additional limits for single resources.
	Resources route.Numbers
	// Prefix is the prefix of the resources' keys. "" means kube-apiserver's default.
	Prefix route.Prefix
	// MaxWait bounds the time that a request waits; 0 is the default.
	MaxWait time.Duration
	// QuotaReached reports whether the store may not grow. Requests that free space are exempt then. It
	// may be nil.
	QuotaReached func() bool

	Registerer prometheus.Registerer // It may be nil.
	Clock      clock.Clock           // Nil means the real clock.
}

// ParseResourceLimits parses the limits of single resources: resource#n, group/resource#n.
func ParseResourceLimits(text string) (route.Numbers, error) {
	return route.ParseNumbers(text, 1, maxLimit)
}

// reason is the outcome of a wait.
type reason uint8

const (
	queueFull reason = iota
	bytesFull
	timeout
	cancelled
	reasons
	admitted
)

// reasonNames are kube-apiserver's.
var reasonNames = [reasons]string{"queue-full", "bytes-full", "time-out", "cancelled"}

// A Limiter decides when requests may run. All methods may be called concurrently.
type Limiter struct {
	maxWait    time.Duration
	clock      clock.Clock
	quota      func() bool
	seed       maphash.Seed
	prefix     route.Prefix
	healthKey  string
	leaseRoots []string
	// gates has the gate of each class, or nil for a class without a limit.
	gates    [classes]*gate
	maxWidth int

	// computing has a token for each long list that uses a processor.
	computing chan struct{}

	// tickets has unused tickets for Visit.Wait.
	tickets sync.Pool

	resources atomic.Pointer[map[string]*resource]
	other     *resource
	waits     [classes]prometheus.Observer

	// mu serializes changes of resources. No other lock is taken while it is held.
	mu sync.Mutex
}

// New returns a limiter. It fails if a limit is negative, or if a resource has two limits or is called
// "other".
func New(cfg Config) (*Limiter, error) {
	l := &Limiter{
		maxWait: cfg.MaxWait, clock: cfg.Clock, quota: cfg.QuotaReached, seed: maphash.MakeSeed(),
		prefix: cmp.Or(cfg.Prefix, route.DefaultEtcdPrefix),
		other:  &resource{name: other},
	}
	if l.maxWait <= 0 {
		l.maxWait = defaultMaxWait
	}
	if l.clock == nil {
		l.clock = clock.Real{}
	}
	l.healthKey = l.prefix.Join("health")
	l.leaseRoots = []string{l.prefix.Join("leases"), l.prefix.Join("masterleases")}
	if cfg.MaxInflight < 0 || cfg.MaxMutatingInflight < 0 {
		return nil, errors.New("admission: a limit must not be negative")
	}
	l.maxWidth = DefaultMaxInflight / 2 / listShare
	if n := cfg.MaxInflight; n > 0 {
		// Lists have their own seats, so that they cannot delay reads of one key.
		lists := max(1, n/2)
		l.gates[Lists] = newGate(Lists.String(), lists, l.clock)
		l.gates[ReadOnly] = newGate(ReadOnly.String(), max(1, n-lists), l.clock)
		l.maxWidth = max(1, lists/listShare)
	}
	if n := cfg.MaxMutatingInflight; n > 0 {
		leases := max(1, n/4)
		l.gates[Leases] = newGate(Leases.String(), leases, l.clock)
		l.gates[Mutating] = newGate(Mutating.String(), max(1, n-leases), l.clock)
	}
	l.gates[Passwords] = newGate(Passwords.String(), max(1, runtime.GOMAXPROCS(0)/passwordShare), l.clock)
	l.computing = make(chan struct{}, max(1, runtime.GOMAXPROCS(0)/2))
	l.resources.Store(&map[string]*resource{})
	for _, limit := range cfg.Resources {
		path := strings.TrimSuffix(limit.Path, "/")
		if path == other {
			return nil, fmt.Errorf("admission: %q can have no limit of its own: the name stands for all untracked resources", other)
		}
		if r := l.addResource(path, limit.N); r.gate == nil || r.gate.limit != int64(limit.N) {
			return nil, fmt.Errorf("admission: %s has two limits", path)
		}
	}
	l.register(cfg.Registerer)
	return l, nil
}

func (l *Limiter) quotaReached() bool { return l.quota != nil && l.quota() }

// A Visit holds the seats of one request. Arrive returns it by value, and the code that serves the request
// owns it.
type Visit struct {
	limiter  *Limiter
	resource *resource
	list     *estimate
	// gates are the gates to pass, in order. The request has seats at gates[:entered].
	gates   [2]*gate
	seats   [2]int64
	turns   [2]turn
	count   uint8
	entered uint8
	class   Class
	// inside is set while the request counts as executing.
	inside bool
}

// Arrive classifies a request, and admits it at once if seats are free and no request waits. Then Inside
// is true, and Leave must be called. Otherwise Wait or Ticket must be called.
func (l *Limiter) Arrive(method string, req any) Visit {
	c := l.classify(method, req)
	v := Visit{limiter: l, class: c.class, resource: l.other}
	if c.key != nil {
		v.resource = l.resourceOf(c.key)
	}
	if c.list != nil {
		v.list = l.estimateOf(c.key, v.resource)
	}
	if c.class != Exempt {
		width := l.widthOf(&c, v.resource)
		v.pass(v.resource.gate, width)
		v.pass(l.gates[c.class], width)
	}
	v.tryGates()
	return v
}

func (v *Visit) pass(g *gate, width int) {
	if g != nil {
		v.gates[v.count], v.seats[v.count] = g, min(int64(width), g.limit)
		v.count++
	}
}

// Inside reports whether the request is admitted.
func (v *Visit) Inside() bool { return v.inside }

// IsList reports whether the request is a list. The size of its answer should be passed to Learn.
func (v *Visit) IsList() bool { return v.list != nil }

// width returns the number of seats that the request takes.
func (v *Visit) width() int {
	if v.count == 0 {
		return 1
	}
	return int(v.seats[v.count-1])
}

// tryGates passes the remaining gates until one has no free seats. It reports whether the request
// has passed them all; then it counts as executing.
func (v *Visit) tryGates() bool {
	for ; v.entered < v.count; v.entered++ {
		if !v.gates[v.entered].tryEnter(v.seats[v.entered]) {
			return false
		}
	}
	v.inside = true
	n := &v.resource.counts[v.class]
	n.executing.Add(1)
	n.seats.Add(int64(v.width()))
	n.dispatched.Add(1)
	return true
}

// Leave frees the seats. It may be called more than once, but not concurrently.
func (v *Visit) Leave() {
	var h Handoff
	v.LeaveTo(&h)
	h.Notify()
}

// LeaveTo is Leave, but collects the requests that get the seats in h. The caller must call h.Notify.
func (v *Visit) LeaveTo(h *Handoff) {
	if v.inside {
		v.inside = false
		n := &v.resource.counts[v.class]
		n.executing.Add(-1)
		n.seats.Add(-int64(v.width()))
	}
	for v.entered > 0 {
		v.entered--
		v.gates[v.entered].leave(v.seats[v.entered], v.turns[v.entered], h)
	}
}

// Long reports whether the request is a list that takes more than one seat.
func (v *Visit) Long() bool { return v.list != nil && v.count > 0 && v.seats[v.count-1] > 1 }

// Compute waits until a long list may use a processor. Lists get half of the processors, so that urgent
// requests always find one. Rest gives the processor back, and a list calls it while it sends. If Compute
// returns ctx's error, Rest must not be called.
// REQUIRES: Long.
func (v *Visit) Compute(ctx context.Context) error {
	select {
	case v.limiter.computing <- struct{}{}:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// Rest gives back the processor that Compute has taken.
func (v *Visit) Rest() { <-v.limiter.computing }

// Learn records the size of a list: the keys in its range, and the number and bytes of the key-value pairs
// that were sent.
func (v *Visit) Learn(keys, sent, sentBytes int64) {
	if v.list != nil {
		v.list.learn(keys, sent, sentBytes)
	}
}

// arrivalOf describes a request that has to wait.
func (l *Limiter) arrivalOf(ctx context.Context, r *resource, req any) arrival {
	a := arrival{resource: r.name, client: clientOf(ctx)}
	a.flow = l.flowOf(a.resource, a.client)
	if m, ok := req.(proto.Message); ok {
		a.bytes = int64(proto.Size(m))
	}
	return a
}

// waited records the outcome of a wait.
func (v *Visit) waited(began time.Time, why reason) {
	n := &v.resource.counts[v.class]
	n.waiting.Add(-1)
	if waits := v.limiter.waits[v.class]; waits != nil {
		waits.Observe(v.limiter.clock.Since(began).Seconds())
	}
	if why != admitted {
		n.rejected[why].Add(1)
	}
}
