package rights

import (
	"fmt"
	"net/http"
	"os/exec"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

func TestConsoleCommandServesOneBrowser(t *testing.T) {
	t.Parallel()
	m := start(t, newAuthority(t), server.Config{})
	resp, err := send(t.Context(), m.ca.Anonymous(), http.MethodGet, m.secure+"/console/")
	require.NoError(t, err)
	require.NoError(t, resp.Body.Close())
	require.Equal(t, http.StatusUnauthorized, resp.StatusCode)
	require.Empty(t, resp.Header.Get("WWW-Authenticate"), "a password would not help")

	cmd := exec.CommandContext(t.Context(), target.Path, "console", m.secure,
		"--cacert="+m.ca.Path("ca.crt"), "--cert="+m.ca.Path("server.crt"), "--key="+m.ca.Path("server.key"))
	out, err := cmd.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	t.Cleanup(func() { _ = cmd.Wait() })
	var link string
	_, err = fmt.Fscanln(out, &link)
	require.NoError(t, err)
	home, _, _ := strings.Cut(link, "?")
	want := func(code int, url string, header ...string) string {
		t.Helper()
		got, body := get(t, nil, url, header...)
		require.Equal(t, code, got, "%s %s: %s", url, header, body)
		return body
	}
	want(http.StatusForbidden, home)
	want(http.StatusForbidden, link+"x")

	r, err := http.NewRequestWithContext(t.Context(), http.MethodGet, link, http.NoBody)
	require.NoError(t, err)
	resp, err = (&http.Transport{DisableKeepAlives: true}).RoundTrip(r)
	require.NoError(t, err)
	require.NoError(t, resp.Body.Close())
	cookie, _, _ := strings.Cut(resp.Header.Get("Set-Cookie"), ";")
	session := resp.Cookies()[0]
	require.Equal(t, session.Path, resp.Header.Get("Location"))
	require.NotContains(t, link, session.Path, "a program at another port could get the cookie if it knew its path")
	want(http.StatusForbidden, home, "Cookie", cookie)
	home = strings.TrimSuffix(home, "/console/") + session.Path
	want(http.StatusForbidden, home)
	m.put(t, "k", "v") // The certificates of the tests are short-lived.
	require.NotContains(t, want(http.StatusOK, home, "Cookie", cookie), `"/console/`)
	require.NotContains(t, want(http.StatusOK, home+"console.js", "Cookie", cookie), `"/console/`)
	require.Contains(t, want(http.StatusOK, home, "Cookie", cookie), "The certificate of the client &#34;root&#34; expires in")
	want(http.StatusForbidden, link)
	want(http.StatusForbidden, home, "Cookie", cookie+"x")
	want(http.StatusForbidden, home, "Cookie", cookie, "Host", "pages.example.com")
	want(http.StatusForbidden, home, "Cookie", cookie, "Sec-Fetch-Site", "same-site")
	want(http.StatusNotFound, home+"../apis", "Cookie", cookie)
}
