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
	// Origins lists the origins whose pages are allowed. "*" allows all.
	Origins []string
	// Hosts lists the host names that are accepted without TLS. An empty list, or "*", accepts all.
	Hosts []string
	// OwnHosts lists the member's own host names. No web page can point them elsewhere.
	OwnHosts []string

	Logger *slog.Logger
	Clock  clock.Clock
}

// A Policy decides whether to allow a request, based on its origin and host.
type Policy struct {
	origins, hosts []string
	// ownHosts has the names, in lower case, by which a browser may call the member without TLS.
	ownHosts []string

	log                                *slog.Logger
	clock                              clock.Clock
	hostLogThrottle, originLogThrottle throttle.Throttle
}

// New returns a Policy.
func New(cfg Config) *Policy {
	p := &Policy{log: cfg.Logger, clock: cfg.Clock}
	for _, h := range cfg.Hosts {
		p.hosts = append(p.hosts, strings.Trim(h, "[]"))
	}
	for _, o := range cfg.Origins {
		p.origins = append(p.origins, trimDefaultPort(o))
	}
	for _, h := range slices.Concat([]string{"localhost"}, p.hosts, cfg.OwnHosts) {
		p.ownHosts = append(p.ownHosts, strings.ToLower(h))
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

func matches(list []string, value string) bool {
	return slices.Contains(list, wildcard) || slices.Contains(list, value)
}

// AllowsOrigin reports whether web pages of an origin may send requests.
func (p *Policy) AllowsOrigin(origin string) bool { return matches(p.origins, trimDefaultPort(origin)) }

// CheckOrigin is like [Policy.CheckPage], but also sets the CORS headers, and answers preflight requests.
func (p *Policy) CheckOrigin(w http.ResponseWriter, r *http.Request) bool {
	if !p.CheckPage(w, r) {
		return false
	}
	origin := r.Header.Get("Origin")
	if p.AllowsOrigin(wildcard) {
		origin = wildcard
	}
	if p.AllowsOrigin(origin) {
		h := w.Header()
		h.Add("Access-Control-Allow-Methods", "POST, GET, OPTIONS, PUT, DELETE")
		h.Add("Access-Control-Allow-Origin", origin)
		h.Add("Access-Control-Allow-Headers", "accept, content-type, authorization")
	}
	if r.Method == http.MethodOptions {
		w.WriteHeader(http.StatusOK)
		return false
	}
	return true
}

// CheckPage reports whether a request comes from an allowed web page, or from none. If not, it writes an error response.
func (p *Policy) CheckPage(w http.ResponseWriter, r *http.Request) bool {
	origin := r.Header.Get("Origin")
	if p.AllowsOrigin(origin) {
		return true
	}
	// Refuse outright. Missing CORS headers would only keep the page from reading the response, and not from writing.
	if isCrossSite(r) {
		p.refuseOrigin(w, origin)
		return false
	}
	return p.CheckRebinding(w, r)
}

// CheckRebinding reports whether a request is safe from DNS rebinding. If not, it writes an error response.
func (p *Policy) CheckRebinding(w http.ResponseWriter, r *http.Request) bool {
	if r.TLS != nil || !isFromBrowser(r) {
		return true
	}
	host := strings.ToLower(Hostname(r))
	origin := "http://" + r.Host
	if net.ParseIP(host) != nil || strings.HasSuffix(host, ".localhost") || slices.Contains(p.ownHosts, host) || p.AllowsOrigin(origin) {
		return true
	}
	if skipped, ok := p.hostLogThrottle.Allow(p.clock.Now()); ok {
		p.log.Warn("refused a request from a browser: the host name is not this member's, and its origin is not in --cors",
			slog.String("origin", origin), slog.Int("suppressed", skipped))
	}
	http.Error(w, "pebbledash: any web page could point this host name at the member; use the member's IP address or TLS, "+
		"or add this origin to --cors", http.StatusMisdirectedRequest)
	return false
}

// CheckHost reports whether the request uses TLS or names an allowed host. If not, CheckHost writes an error response.
func (p *Policy) CheckHost(w http.ResponseWriter, r *http.Request) bool {
	if host := Hostname(r); r.TLS == nil && len(p.hosts) > 0 && !matches(p.hosts, host) {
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
