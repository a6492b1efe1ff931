package lookup

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"sync"
	"time"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/openfiles"
)

const (
	// lookupTimeout exceeds the time that a dead name server costs with Kubernetes' list of search domains.
	lookupTimeout = time.Minute
	// maxQuickWait is how long a caller waits for a new answer if it could use an earlier one.
	maxQuickWait = 250 * time.Millisecond
	// maxAge is how long an answer can be used.
	maxAge = time.Minute
	// A lookup that takes slowLookup is logged, at most once in maxAge.
	slowLookup = time.Second
)

// DNS is the part of net.Resolver that a Resolver uses.
type DNS interface {
	LookupIPAddr(ctx context.Context, host string) ([]net.IPAddr, error)
	LookupAddr(ctx context.Context, address string) ([]string, error)
}

// Config configures a Resolver. All fields are optional.
type Config struct {
	// DNS defaults to the system's resolver.
	DNS    DNS
	Clock  clock.Clock
	Logger *slog.Logger
}

// A Resolver looks up names and addresses. Its lookups outlive their callers.
type Resolver struct {
	cfg Config
	// querying has an element for each lookup that uses sockets.
	querying chan struct{}

	mu sync.Mutex // guards the fields below; no other lock is taken under it
	// running holds the unfinished lookups, and finished the last result of each question.
	running, finished map[question]*result
	lastWarning       time.Time
}

type question struct {
	subject   string
	isReverse bool
}

// result is the outcome of a lookup. Its other fields are set before done is closed.
type result struct {
	done    chan struct{}
	answers []string
	err     error
	end     time.Time
	took    time.Duration
}

// New returns a Resolver.
func New(cfg Config) *Resolver {
	cfg.DNS = cmp.Or(cfg.DNS, DNS(net.DefaultResolver))
	cfg.Clock = cmp.Or(cfg.Clock, clock.Clock(clock.Real{}))
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	return &Resolver{
		cfg: cfg, querying: make(chan struct{}, openfiles.Shares().Lookups),
		running: map[question]*result{}, finished: map[question]*result{},
	}
}

// LookupHost returns the addresses of a host. The caller must not change them.
func (r *Resolver) LookupHost(ctx context.Context, host string) ([]string, error) {
	return r.ask(ctx, question{subject: host})
}

// LookupAddr returns the names of an address. The caller must not change them.
func (r *Resolver) LookupAddr(ctx context.Context, address string) ([]string, error) {
	return r.ask(ctx, question{subject: address, isReverse: true})
}

func (r *Resolver) ask(ctx context.Context, q question) ([]string, error) {
	next, last := r.start(q)
	var tooLate <-chan time.Time
	if last != nil {
		if last.took > maxQuickWait {
			return last.answers, last.err
		}
		timer := r.cfg.Clock.NewTimer(maxQuickWait)
		defer timer.Stop()
		tooLate = timer.C()
	}
	select {
	case <-next.done:
		return next.answers, next.err
	case <-tooLate:
		return last.answers, last.err
	case <-ctx.Done():
		return nil, fmt.Errorf("the name servers have not answered for %s: %w", q.subject, ctx.Err())
	}
}

// start starts a lookup unless one is running. It also returns the last result, if that can still be used.
func (r *Resolver) start(q question) (next, last *result) {
	now := r.cfg.Clock.Now()
	r.mu.Lock()
	defer r.mu.Unlock()
	maps.DeleteFunc(r.finished, func(_ question, old *result) bool { return now.Sub(old.end) > maxAge })
	if next = r.running[q]; next == nil {
		next = &result{done: make(chan struct{})}
		r.running[q] = next
		go r.run(q, next)
	}
	return next, r.finished[q]
}

func (r *Resolver) run(q question, out *result) {
	defer close(out.done)
	begin := r.cfg.Clock.Now()
	out.answers, out.err = r.query(q)
	out.end = r.cfg.Clock.Now()
	out.took = out.end.Sub(begin)

	r.mu.Lock()
	delete(r.running, q)
	r.finished[q] = out
	mustWarn := out.took >= slowLookup && out.end.Sub(r.lastWarning) >= maxAge
	if mustWarn {
		r.lastWarning = out.end
	}
	r.mu.Unlock()
	if mustWarn {
		r.cfg.Logger.Warn("DNS is slow, which delays connections; check the name servers in /etc/resolv.conf",
			"host", q.subject, "took", out.took.Round(time.Millisecond).String())
	}
}

func (r *Resolver) query(q question) ([]string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), lookupTimeout)
	defer cancel()
	select {
	case r.querying <- struct{}{}:
		defer func() { <-r.querying }()
	case <-ctx.Done():
		return nil, fmt.Errorf("too many other lookups wait for the name servers to look up %s", q.subject)
	}
	if q.isReverse {
		return r.cfg.DNS.LookupAddr(ctx, q.subject)
	}
	// Unlike LookupHost, LookupIPAddr always sorts the addresses as net.Dialer does.
	ips, err := r.cfg.DNS.LookupIPAddr(ctx, q.subject)
	var addresses []string
	for _, ip := range ips {
		addresses = append(addresses, ip.String())
	}
	return addresses, err
}
