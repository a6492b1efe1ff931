package httpaccess

import (
	"log/slog"
	"net"
	"net/http"
	"slices"
	"strings"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/throttle"
)

// wildcard matches every origin or host.
const wildcard = "*"

// Config configures a Policy.
type Config struct {
	// Origins and Hosts list the allowed origins and hosts. An empty list, or "*", allows all.
	Origins, Hosts []string

	Logger *slog.Logger
	Clock  clock.Clock
}

// A Policy decides whether to allow a request, based on its origin and host.
type Policy struct {
	origins, hosts []string
	// protection refuses state-changing requests from foreign origins. It is nil if all origins are allowed.
	protection *http.CrossOriginProtection

	log                                *slog.Logger
	clock                              clock.Clock
	hostLogThrottle, originLogThrottle throttle.Throttle
}

// New returns a Policy. It logs invalid origins.
func New(cfg Config) *Policy {
	p := &Policy{log: cfg.Logger, clock: cfg.Clock}
	for _, h := range cfg.Hosts {
		p.hosts = append(p.hosts, strings.Trim(h, "[]"))
	}
	for _, o := range cfg.Origins {
		p.origins = append(p.origins, trimDefaultPort(o))
	}
	if p.AllowsOrigin(wildcard) {
		return p
	}
	// Refuse requests from other origins outright. CORS headers only keep a foreign page from reading the response. The
	// page could still cause a write, by submitting a form.
	p.protection = http.NewCrossOriginProtection()
	for _, o := range p.origins {
		if err := p.protection.AddTrustedOrigin(o); err != nil {
			p.log.Warn("--cors names an invalid origin", slog.String("origin", o), slog.Any("error", err))
		}
	}
	return p
}

// trimDefaultPort returns an origin as browsers write it: without the default port of its scheme.
func trimDefaultPort(origin string) string {
	if host, ok := strings.CutSuffix(origin, ":80"); ok && strings.HasPrefix(host, "http://") {
		return host
	}
	if host, ok := strings.CutSuffix(origin, ":443"); ok && strings.HasPrefix(host, "https://") {
		return host
	}
	return origin
}

func allowed(list []string, value string) bool {
	return len(list) == 0 || slices.Contains(list, wildcard) || slices.Contains(list, value)
}

// AllowsOrigin reports whether web pages of an origin may send requests.
func (p *Policy) AllowsOrigin(origin string) bool { return allowed(p.origins, trimDefaultPort(origin)) }

// CheckOrigin sets the CORS headers, and reports whether the request should be served. If CheckOrigin returns false, it
// has already written the response.
func (p *Policy) CheckOrigin(w http.ResponseWriter, r *http.Request) bool {
	origin := r.Header.Get("Origin")
	if p.AllowsOrigin(wildcard) {
		origin = wildcard
	}
	if p.AllowsOrigin(origin) {
		h := w.Header()
		h.Add("Access-Control-Allow-Methods", "POST, GET, OPTIONS, PUT, DELETE")
		h.Add("Access-Control-Allow-Origin", origin)
		h.Add("Access-Control-Allow-Headers", "accept, content-type, authorization")
	} else if p.protection.Check(r) != nil {
		p.refuseOrigin(w, origin)
		return false
	}
	if r.Method == http.MethodOptions {
		w.WriteHeader(http.StatusOK)
		return false
	}
	return true
}

// CheckHost reports whether the request uses TLS or names an allowed host. If not, CheckHost writes an error response.
func (p *Policy) CheckHost(w http.ResponseWriter, r *http.Request) bool {
	if host := Hostname(r); r.TLS == nil && !allowed(p.hosts, host) {
		p.refuseHost(w, host)
		return false
	}
	return true
}

// HasForeignOrigin reports whether the Origin header is set and does not name r.Host.
func HasForeignOrigin(r *http.Request) bool {
	origin := r.Header.Get("Origin")
	_, host, ok := strings.Cut(origin, "://")
	return origin != "" && (!ok || host != r.Host)
}

func (p *Policy) refuseHost(w http.ResponseWriter, host string) {
	if skipped, ok := p.hostLogThrottle.Allow(p.clock.Now()); ok {
		p.log.Warn("refused an HTTP request: the requested host name is not in --host-whitelist",
			slog.String("host", host), slog.Int("suppressed", skipped))
	}
	http.Error(w, "pebbledash: the requested host name is not in --host-whitelist; add it to the flag, or use TLS",
		http.StatusMisdirectedRequest)
}

func (p *Policy) refuseOrigin(w http.ResponseWriter, origin string) {
	if skipped, ok := p.originLogThrottle.Allow(p.clock.Now()); ok {
		p.log.Warn("refused a request from a web page whose origin is not in --cors",
			slog.String("origin", origin), slog.Int("suppressed", skipped))
	}
	http.Error(w, "pebbledash: requests from this origin are not allowed; to allow them, add the origin to --cors", http.StatusForbidden)
}

// Hostname returns a request's bare host. For example, "[::1]:2379" becomes "::1".
func Hostname(r *http.Request) string {
	host, _, err := net.SplitHostPort(r.Host)
	if err != nil {
		return strings.Trim(r.Host, "[]")
	}
	return host
}
