package httpaccess

import (
	"log/slog"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/clock"
)

func newPolicy(origins, hosts []string) *Policy {
	return New(Config{Origins: origins, Hosts: hosts, Logger: slog.New(slog.DiscardHandler), Clock: clock.Real{}})
}

func TestCheckHost(t *testing.T) {
	p := newPolicy(nil, []string{"member.test", "2001:db8::1", "[2001:db8::2]"})
	for url, want := range map[string]bool{
		"http://member.test/": true, "http://member.test:2379/": true, "http://other.test/": false, "https://other.test/": true,
		"http://[2001:db8::1]/": true, "http://[2001:db8::1]:2379/": true, "http://[2001:db8::2]/": true, "http://[2001:db8::2]:2379/": true,
		"http://[2001:db8::3]/": false,
	} {
		w := httptest.NewRecorder()
		require.Equal(t, want, p.CheckHost(w, httptest.NewRequest(http.MethodGet, url, nil)), url)
		require.Equal(t, !want, w.Code == http.StatusMisdirectedRequest, url)
	}
}

func TestCheckOrigin(t *testing.T) {
	const (
		good  = "https://good.test"
		other = "https://other.test"
	)
	some := newPolicy([]string{good + ":443"}, nil)
	all := newPolicy([]string{"*"}, nil)
	none := newPolicy(nil, nil)
	for _, c := range []struct {
		policy         *Policy
		method, origin string
		served         bool
		code           int
		allowed        string
	}{
		{all, http.MethodPost, other, true, http.StatusOK, "*"},
		{some, http.MethodPost, good, true, http.StatusOK, good},
		{some, http.MethodOptions, good, false, http.StatusOK, good},
		{some, http.MethodPost, "", true, http.StatusOK, ""},
		{none, http.MethodPost, "", true, http.StatusOK, ""},
		{none, http.MethodPost, other, false, http.StatusForbidden, ""},
		{none, http.MethodPost, "null", false, http.StatusForbidden, ""},
		{none, http.MethodOptions, other, false, http.StatusForbidden, ""},
		{some, http.MethodGet, other, false, http.StatusForbidden, ""},
		{some, http.MethodPost, other, false, http.StatusForbidden, ""},
	} {
		w := httptest.NewRecorder()
		r := httptest.NewRequest(c.method, "http://member.test/", nil)
		r.Header.Set("Origin", c.origin)
		require.Equal(t, c.served, c.policy.CheckOrigin(w, r), "%s from %s", c.method, c.origin)
		require.Equal(t, c.code, w.Code)
		require.Equal(t, c.allowed, w.Header().Get("Access-Control-Allow-Origin"))
	}
}

// The headers are those that each program sends.
func TestCheckPage(t *testing.T) {
	const firefox = "Mozilla/5.0 (X11; Linux x86_64; rv:140.0) Gecko/20100101 Firefox/140.0"
	p := New(Config{
		Origins: []string{"http://named.test:2379"}, OwnHosts: []string{"Member.test"}, Logger: slog.New(slog.DiscardHandler), Clock: clock.Real{},
	})
	status := func(url string, header http.Header) int {
		w := httptest.NewRecorder()
		r := httptest.NewRequest(http.MethodGet, url, nil)
		for name, values := range header {
			r.Header[name] = values
		}
		if r.Header.Get("Origin") == "own" {
			r.Header.Set("Origin", url)
		}
		isServed := p.CheckPage(w, r)
		require.Equal(t, isServed, w.Code == http.StatusOK)
		return w.Code
	}
	for name, header := range map[string]http.Header{
		"curl":         {"User-Agent": {"curl/8.14.1"}},
		"kubelet":      {"User-Agent": {"kube-probe/1.37"}},
		"Node's fetch": {"User-Agent": {"node"}, "Accept-Language": {"*"}, "Sec-Fetch-Mode": {"cors"}},
		"PowerShell":   {"User-Agent": {"Mozilla/5.0 (Windows NT 10.0; Microsoft Windows 10.0.22631; en-US) PowerShell/7.5.2"}},
		"a WebSocket":  {"Origin": {"own"}, "Upgrade": {"websocket"}},
	} {
		require.Equal(t, http.StatusOK, status("http://any.test:2379", header), name)
	}
	for name, header := range map[string]http.Header{
		"a page":                {"User-Agent": {firefox}},
		"a page that writes":    {"Origin": {"own"}},
		"a page's WebSocket":    {"Origin": {"own"}, "Upgrade": {"websocket"}, "User-Agent": {firefox}},
		"a page posing as curl": {"User-Agent": {"curl/8.14.1"}, "Accept-Language": {""}},
	} {
		for _, url := range []string{"http://any.test:2379", "http://named.test:2381", "http://localhost.any.test", "http://127.0.0.1.any.test"} {
			require.Equal(t, http.StatusMisdirectedRequest, status(url, header), "%s at %s", name, url)
		}
		for _, url := range []string{
			"http://127.0.0.1:2379", "http://[::1]:2379", "http://localhost:2379", "http://member.test", "http://named.test:2379", "https://any.test",
		} {
			require.Equal(t, http.StatusOK, status(url, header), "%s at %s", name, url)
		}
	}
	require.Equal(t, http.StatusForbidden, status("http://localhost", http.Header{"Sec-Fetch-Site": {"same-site"}, "Sec-Fetch-Mode": {"no-cors"}}))
	require.Equal(t, http.StatusOK, status("http://localhost", http.Header{"Sec-Fetch-Site": {"cross-site"}, "Sec-Fetch-Mode": {"navigate"}}))
}
