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

// These are the defaults of the flags. They equal kube-apiserver's defaults.
const (
	DefaultMaxInflight         = 400
	DefaultMaxMutatingInflight = 200
)

// maxLimit is the largest concurrency limit that can be set for a resource.
const maxLimit = 1 << 20

// Password checks may use at most 1/passwordShare of the processors.
const passwordShare = 4

// defaultMaxWait matches kube-apiserver's limit on the time that a request spends in a queue.
const defaultMaxWait = 15 * time.Second

// Config configures a Limiter.
type Config struct {
	// MaxInflight and MaxMutatingInflight are the numbers of seats for reads and for writes. 0 means no limit.
	MaxInflight, MaxMutatingInflight int
	// MaxUnseatedBytes bounds the writes of single keys that take no seat of their class. The store must then queue them
	// fairly, and limit how many run. 0 means that all writes take seats.
	MaxUnseatedBytes int64
	// Resources holds the seat limits of individual resources, such as pods. MaxInflight and MaxMutatingInflight still
	// apply.
	Resources route.ResourceSettings
	// Prefix is kube-apiserver's --etcd-prefix. It defaults to /registry.
	Prefix route.Prefix
	// Planes, if set, takes the place of Prefix.
	Planes *route.Planes
	// OnRequest, if set, is called with the first key of each request that has one.
	OnRequest func(key []byte)
	// TenantOf, if set, names the caller of a request that must wait, unless the caller may use all keys. It must not block.
	TenantOf func(context.Context) (name string, isTenant bool)
	// MaxWait limits how long a request may wait for a seat. 0 means defaultMaxWait.
	MaxWait time.Duration
	// QuotaReached, if not nil, reports whether the store is out of quota. In that state, deletes and compactions are
	// exempt from the limits.
	QuotaReached func() bool

	Registerer prometheus.Registerer // may be nil
	Clock      clock.Clock           // Nil means the real clock.
}

// ParseResourceLimits parses a comma-separated list of limits for individual resources. Each has the form
// resource#n or group/resource#n.
func ParseResourceLimits(text string) (route.ResourceSettings, error) {
	return route.ParseResourceSettings(text, 1, maxLimit)
}

// A reason explains why a request stopped waiting for seats, or was rejected without waiting.
type reason uint8

const (
	queueFull reason = iota
	bytesFull
	timeout
	cancelled
	numReasons
	admitted
)

// reasonNames are the values of the metric label "reason", modeled on kube-apiserver's.
var reasonNames = [numReasons]string{"queue-full", "bytes-full", "time-out", "cancelled"}

// A Limiter decides when requests may run. All methods may be called concurrently.
type Limiter struct {
	maxWait        time.Duration
	clock          clock.Clock
	quotaReachedFn func() bool
	seed           maphash.Seed
	planes         *route.Planes
	onRequest      func(key []byte)
	tenantOf       func(context.Context) (string, bool)
	// gates holds the concurrency limit of each request [Class], or nil for a class without a limit.
	gates    [numClasses]*gate
	maxWidth int
	unseated unseated

	// cpuSem limits how many wide lists use a CPU at once.
	cpuSem chan struct{}

	// tickets is a pool of Tickets for Visit.Wait.
	tickets sync.Pool

	resources atomic.Pointer[map[string]*resource]
	other     *resource
	waits     [numClasses]prometheus.Observer

	// mu serializes updates of Limiter.resources. No other lock is taken while mu is held.
	mu sync.Mutex
}

// New returns a limiter, or an error if the limits in cfg are invalid.
func New(cfg Config) (*Limiter, error) {
	l := &Limiter{
		maxWait: cfg.MaxWait, clock: cfg.Clock, quotaReachedFn: cfg.QuotaReached, seed: maphash.MakeSeed(),
		planes: cmp.Or(cfg.Planes, route.NewPlanes(cmp.Or(cfg.Prefix, route.DefaultEtcdPrefix))), onRequest: cfg.OnRequest,
		other: &resource{name: otherName}, tenantOf: cfg.TenantOf,
		unseated: unseated{maxBytes: cfg.MaxUnseatedBytes, shares: map[uint64]int64{}},
	}
	if l.maxWait <= 0 {
		l.maxWait = defaultMaxWait
	}
	if l.clock == nil {
		l.clock = clock.Real{}
	}
	if cfg.MaxInflight < 0 || cfg.MaxMutatingInflight < 0 {
		return nil, errors.New("admission: MaxInflight and MaxMutatingInflight must not be negative")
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
	// GOMAXPROCS and NumCPU can both overstate the available CPUs, so take the smaller. GOMAXPROCS can be set to any
	// value, and NumCPU ignores a container's CPU quota.
	processors := min(runtime.GOMAXPROCS(0), runtime.NumCPU())
	l.gates[Passwords] = newGate(Passwords.String(), max(1, processors/passwordShare), l.clock)
	l.cpuSem = make(chan struct{}, max(1, runtime.GOMAXPROCS(0)/2))
	l.resources.Store(&map[string]*resource{})
	for _, limit := range cfg.Resources {
		path := strings.TrimSuffix(limit.Path, "/")
		if path == otherName {
			return nil, fmt.Errorf("admission: cannot set a limit for resource %q: the name is reserved", otherName)
		}
		if r := l.addResource(path, limit.Value); r.gate == nil || r.gate.limit != int64(limit.Value) {
			return nil, fmt.Errorf("admission: resource %s has two different request limits", path)
		}
	}
	l.register(cfg.Registerer)
	return l, nil
}

func (l *Limiter) quotaReached() bool { return l.quotaReachedFn != nil && l.quotaReachedFn() }

// arrivalOf describes a request that has to wait.
func (l *Limiter) arrivalOf(ctx context.Context, r *resource, req any) arrival {
	a := arrival{resource: r.name, client: clientOf(ctx)}
	a.flow = l.flowOf(a.resource, a.client)
	if l.planes.Count() > 1 {
		// Give a control plane one flow. Otherwise it could fill all queues, by using many resources or addresses.
		if root := l.planes.RootOf(l.classify("", req).key); len(root) > 0 {
			a.flow = maphash.Bytes(l.seed, root)
			a.variant = uint8(maphash.String(l.seed, r.name))
		}
		// Permissions are checked later, so a tenant's key may be another tenant's.
		if l.tenantOf != nil {
			if name, ok := l.tenantOf(ctx); ok {
				a.flow = maphash.String(l.seed, name)
			}
		}
	}
	if m, ok := req.(proto.Message); ok {
		a.bytes = int64(proto.Size(m))
	}
	return a
}

// allGates returns all concurrency limits: first the limit of each request class, then the per-resource limits.
func (l *Limiter) allGates() []*gate {
	var list []*gate
	for _, g := range l.gates {
		if g != nil {
			list = append(list, g)
		}
	}
	for _, r := range l.allResources() {
		if r.gate != nil {
			list = append(list, r.gate)
		}
	}
	return list
}

// MaxWait returns how long a request may wait.
func (l *Limiter) MaxWait() time.Duration { return l.maxWait }
