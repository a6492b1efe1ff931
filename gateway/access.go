package gateway

import (
	"crypto/x509"
	"log/slog"
	"net"
	"net/http"
	"slices"
	"strings"

	"github.com/pebbledash/pebbledash/pkg/throttle"
)

// everybody stands for all origins, and for all hosts.
const everybody = "*"

// access decides over who may ask for the pages of the clients' ports from a
// browser, as etcd does: by the origin of the page that asks (CORS), and, in plain
// text, by the name under which the server was found, which tells a page that has had
// its own name lead here (DNS rebinding).
type access struct {
	server *Server
	// origins and hosts are those that may; all if it is empty.
	origins, hosts []string
	// pages refuses what pages of other origins would change, nil if all may: a browser
	// sends it without asking first, and only keeps the answer from the page.
	pages                        *http.CrossOriginProtection
	refusedHosts, refusedOrigins throttle.Throttle
	next                         http.Handler
}

func newAccess(s *Server, next http.Handler) *access {
	a := &access{server: s, hosts: s.cfg.HostWhitelist, next: next}
	for _, o := range s.cfg.CORSOrigins {
		a.origins = append(a.origins, withoutPort(o))
	}
	if a.origin(everybody) {
		return a
	}
	a.pages = http.NewCrossOriginProtection()
	for _, o := range a.origins {
		if err := a.pages.AddTrustedOrigin(o); err != nil {
			s.log.Warn("--cors names an invalid origin", slog.String("origin", o), slog.Any("err", err))
		}
	}
	return a
}

// withoutPort returns an origin as browsers write it: without the port of its scheme.
func withoutPort(origin string) string {
	if host, ok := strings.CutSuffix(origin, ":80"); ok && strings.HasPrefix(host, "http://") {
		return host
	}
	if host, ok := strings.CutSuffix(origin, ":443"); ok && strings.HasPrefix(host, "https://") {
		return host
	}
	return origin
}

func allowed(list []string, one string) bool {
	return len(list) == 0 || slices.Contains(list, everybody) || slices.Contains(list, one)
}

func (a *access) origin(origin string) bool { return allowed(a.origins, withoutPort(origin)) }

// ServeHTTP implements http.Handler.
func (a *access) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if rest, ok := strings.CutPrefix(r.URL.Path, jsonAlias); ok {
		r.URL.Path = jsonPath + rest
	}
	if !a.server.CheckHost(w, r) {
		return
	}
	if r.TLS != nil && a.server.ignoresName(r) {
		http.Error(w, "CommonName of client sending a request against gateway will be ignored and not used as expected", http.StatusBadRequest)
		return
	}
	origin := r.Header.Get("Origin")
	if a.origin(everybody) {
		origin = everybody
	}
	if a.origin(origin) {
		h := w.Header()
		h.Add("Access-Control-Allow-Methods", "POST, GET, OPTIONS, PUT, DELETE")
		h.Add("Access-Control-Allow-Origin", origin)
		h.Add("Access-Control-Allow-Headers", "accept, content-type, authorization")
	}
	if a.pages != nil && !a.origin(origin) && a.pages.Check(r) != nil {
		a.refuseOrigin(w, origin)
		return
	}
	if r.Method == http.MethodOptions {
		w.WriteHeader(http.StatusOK)
		return
	}
	a.next.ServeHTTP(w, r)
}

// CheckHost reports whether a request has TLS or a host of Config.HostWhitelist. If not, it answers
// the request.
func (s *Server) CheckHost(w http.ResponseWriter, r *http.Request) bool {
	if host := hostname(r); r.TLS == nil && !allowed(s.access.hosts, host) {
		s.access.refuseHost(w, host)
		return false
	}
	return true
}

// HasForeignOrigin reports whether a request names an origin other than the host that it asks.
func HasForeignOrigin(r *http.Request) bool {
	origin := r.Header.Get("Origin")
	_, host, ok := strings.Cut(origin, "://")
	return origin != "" && (!ok || host != r.Host)
}

func (a *access) refuseHost(w http.ResponseWriter, host string) {
	if skipped, ok := a.refusedHosts.Allow(a.server.clock.Now()); ok {
		a.server.log.Warn("refused an HTTP request for a host that --host-whitelist does not name",
			slog.String("host", host), slog.Int("suppressed", skipped))
	}
	http.Error(w, "pebbledash: without TLS the server does not accept this host name; --host-whitelist names the accepted ones",
		http.StatusMisdirectedRequest)
}

func (a *access) refuseOrigin(w http.ResponseWriter, origin string) {
	if skipped, ok := a.refusedOrigins.Allow(a.server.clock.Now()); ok {
		a.server.log.Warn("refused a request from a web page whose origin --cors does not name",
			slog.String("origin", origin), slog.Int("suppressed", skipped))
	}
	http.Error(w, "pebbledash: web pages of this origin may not use the server; --cors names the accepted origins", http.StatusForbidden)
}

// hostname is the name, or the address, that a client has for the server.
func hostname(r *http.Request) string {
	host, _, err := net.SplitHostPort(r.Host)
	if err != nil {
		return r.Host
	}
	return host
}

// ignoresName says whether a client would not be taken for whom its certificate
// says: names do not pass the JSON gateway.
func (s *Server) ignoresName(r *http.Request) bool {
	if !s.cfg.CommonNames || s.cfg.DisableJSON || !strings.HasPrefix(r.URL.Path, jsonPath) || !s.auth.current().Enabled() {
		return false
	}
	return slices.ContainsFunc(r.TLS.VerifiedChains, func(chain []*x509.Certificate) bool {
		return len(chain) > 0 && chain[0].Subject.CommonName != ""
	})
}
