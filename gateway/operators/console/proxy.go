package console

import (
	"bytes"
	"crypto/rand"
	"crypto/subtle"
	"io"
	"net"
	"net/http"
	"net/http/httputil"
	"net/url"
	"path"
	"strconv"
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
	// root is a secret path that precedes [Path]. A browser sends a cookie to all ports of a host, but only below the cookie's
	// path. So no other local program gets the session's cookie. The link does not reveal root.
	root    string
	session http.Cookie
}

// NewProxy returns a proxy for a listener at host, which must be a loopback address with a port. The member's URL may
// have a user and a password.
func NewProxy(host string, member *url.URL, transport http.RoundTripper) *Proxy {
	_, port, _ := net.SplitHostPort(host)
	root := "/" + rand.Text()
	p := &Proxy{host: host, linkToken: rand.Text(), root: root, session: http.Cookie{ //nolint:gosec // The loopback address has no TLS.
		Name: "pebbledash-session-" + port, Value: rand.Text(), Path: root + Path, HttpOnly: true, SameSite: http.SameSiteStrictMode,
	}}
	p.forward = &httputil.ReverseProxy{
		Transport: transport, ModifyResponse: p.moveBelowRoot,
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

// moveBelowRoot makes the links, redirects and cookies of a member's response point below p.root.
func (p *Proxy) moveBelowRoot(resp *http.Response) error {
	if to := resp.Header.Get("Location"); strings.HasPrefix(to, Path) {
		resp.Header.Set("Location", p.root+to)
	}
	resp.Header.Del("WWW-Authenticate") // The proxy passes on no password of the browser.
	cookies := resp.Cookies()
	resp.Header.Del("Set-Cookie")
	for _, c := range cookies { //nolint:gosec // The member has chosen the attributes.
		c.Path = p.root + Path
		resp.Header.Add("Set-Cookie", c.String())
	}
	if kind := resp.Header.Get("Content-Type"); !strings.HasPrefix(kind, "text/html") && !strings.Contains(kind, "javascript") {
		return nil
	}
	body, err := io.ReadAll(resp.Body)
	_ = resp.Body.Close()
	// Stored text cannot match, because the pages escape its quotation marks.
	body = bytes.ReplaceAll(body, []byte(`"`+Path), []byte(`"`+p.root+Path))
	resp.Body = io.NopCloser(bytes.NewReader(body))
	resp.Header.Set("Content-Length", strconv.Itoa(len(body)))
	return err
}

// Link returns the URL that the user must open.
func (p *Proxy) Link() string { return "http://" + p.host + Path + "?token=" + p.linkToken }

func equalSecrets(a, b string) bool { return subtle.ConstantTimeCompare([]byte(a), []byte(b)) == 1 }

// ServeHTTP implements http.Handler.
func (p *Proxy) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Referrer-Policy", "no-referrer") // A referrer would reveal p.root.
	cookie, err := r.Cookie(p.session.Name)
	root := r.URL.Path[:min(len(r.URL.Path), len(p.root))]
	hasSession := err == nil && equalSecrets(cookie.Value, p.session.Value) && equalSecrets(root, p.root)
	switch {
	case r.Host != p.host || isForeign(r):
		http.Error(w, "cross-site requests are refused", http.StatusForbidden)
	case r.Method != http.MethodGet || (hasSession && !strings.HasPrefix(path.Clean(r.URL.Path)+"/", p.root+Path)):
		http.Error(w, "this address serves only the pages of the console", http.StatusNotFound)
	case hasSession:
		http.StripPrefix(p.root, p.forward).ServeHTTP(w, r)
	case equalSecrets(r.URL.Query().Get("token"), p.linkToken) && !p.isLinkUsed.Swap(true):
		http.SetCookie(w, &p.session)
		http.Redirect(w, r, p.root+Path, http.StatusSeeOther)
	default:
		http.Error(w, `open the link that "pebbledash console" has printed; it works once, so run the command again for `+
			"another browser", http.StatusForbidden)
	}
}
