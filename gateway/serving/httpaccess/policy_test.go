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
	all := newPolicy(nil, nil)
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
		{some, http.MethodGet, other, true, http.StatusOK, ""}, // Served, but the missing CORS header hides the response from the page.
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
