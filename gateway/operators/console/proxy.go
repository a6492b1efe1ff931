package console

import (
	"crypto/rand"
	"crypto/subtle"
	"net"
	"net/http"
	"net/http/httputil"
	"net/url"
	"path"
	"strings"
	"sync/atomic"
)

// A Proxy lets a browser without a client certificate use a member's console. It serves only the browser that has
// opened its link, and only the console's pages. The member applies the rights of the proxy's own credentials.
type Proxy struct {
	host    string
	forward *httputil.ReverseProxy
	// linkToken works once, because the link stays in the terminal and in the browser's history.
	linkToken  string
	isLinkUsed atomic.Bool
	session    http.Cookie
}

// NewProxy returns a proxy for a listener at host, which must be a loopback address with a port. The member's URL may
// have a user and a password.
func NewProxy(host string, member *url.URL, transport http.RoundTripper) *Proxy {
	_, port, _ := net.SplitHostPort(host)
	p := &Proxy{host: host, linkToken: rand.Text(), session: http.Cookie{ //nolint:gosec // The loopback address has no TLS.
		Name: "pebbledash-session-" + port, Value: rand.Text(), Path: Path, HttpOnly: true, SameSite: http.SameSiteStrictMode,
	}}
	p.forward = &httputil.ReverseProxy{
		Transport: transport,
		Rewrite: func(r *httputil.ProxyRequest) {
			r.SetURL(&url.URL{Scheme: member.Scheme, Host: member.Host})
			r.Out.Header = http.Header{}
			if plane, err := r.In.Cookie(planeCookie); err == nil {
				r.Out.AddCookie(plane)
			}
			if password, ok := member.User.Password(); ok {
				r.Out.SetBasicAuth(member.User.Username(), password)
			}
		},
		ErrorHandler: func(w http.ResponseWriter, _ *http.Request, err error) {
			http.Error(w, "cannot reach the member: "+err.Error(), http.StatusBadGateway)
		},
	}
	return p
}

// Link returns the URL that the user must open.
func (p *Proxy) Link() string { return "http://" + p.host + Path + "?token=" + p.linkToken }

func equalSecrets(a, b string) bool { return subtle.ConstantTimeCompare([]byte(a), []byte(b)) == 1 }

// ServeHTTP implements http.Handler.
func (p *Proxy) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	cookie, err := r.Cookie(p.session.Name)
	switch {
	case r.Host != p.host || isForeign(r):
		http.Error(w, "cross-site requests are refused", http.StatusForbidden)
	case r.Method != http.MethodGet || !strings.HasPrefix(path.Clean(r.URL.Path)+"/", Path):
		http.Error(w, "this address serves only the pages below "+Path, http.StatusNotFound)
	case err == nil && equalSecrets(cookie.Value, p.session.Value):
		p.forward.ServeHTTP(w, r)
	case equalSecrets(r.URL.Query().Get("token"), p.linkToken) && !p.isLinkUsed.Swap(true):
		http.SetCookie(w, &p.session)
		http.Redirect(w, r, Path, http.StatusSeeOther)
	default:
		http.Error(w, `open the link that "pebbledash console" has printed; it works once, so run the command again for `+
			"another browser", http.StatusForbidden)
	}
}
