package rights

import (
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/gorilla/websocket"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// requireAnonymousRefused checks that the operators' plain HTTP endpoint refuses requests without credentials.
func (m *member) requireAnonymousRefused(t *testing.T) {
	t.Helper()
	m.put(t, "/registry/secrets/a/b", "secret")
	for _, path := range []string{
		apiPath + "objectversions", apiPath + "clustermembers", apiPath + "storedresources",
		"/console/", "/console/object?reveal=yes&key=/registry/secrets/a/b",
	} {
		code, _ := get(t, nil, m.plain+path)
		assert.Equal(t, http.StatusUnauthorized, code, path)
	}
}

func TestPlainHTTPWithClientCertAuth(t *testing.T) {
	t.Parallel()
	m := start(t, newAuthority(t), server.Config{})
	m.requireAnonymousRefused(t)
	log, err := os.ReadFile(m.LogPath())
	require.NoError(t, err)
	require.Contains(t, string(log), m.plain+" will refuse every request")
}

func TestOperatorsKubeconfigRefusesAnonymous(t *testing.T) {
	t.Parallel()
	absent, err := server.FreeURLs(1)
	require.NoError(t, err)
	config := filepath.Join(t.TempDir(), "kubeconfig")
	require.NoError(t, os.WriteFile(config, []byte(`{"apiVersion":"v1","kind":"Config","current-context":"c",
		"clusters":[{"name":"c","cluster":{"server":"`+absent[0]+`"}}],"contexts":[{"name":"c","context":{"cluster":"c"}}]}`), 0o600))
	m := start(t, nil, server.Config{Args: []string{"--operators-kubeconfig=" + config}})
	m.requireAnonymousRefused(t)
	m.enableAuth(t)
	code, body := get(t, nil, withPassword(m.plain, "root")+apiPath+"clustermembers")
	require.Equal(t, http.StatusOK, code, body)
}

// withPassword adds the credentials of a user to a URL. As in addUser, the password equals the name.
func withPassword(url, user string) string {
	return strings.Replace(url, "//", "//"+user+":"+user+"@", 1)
}

// A request that selects objects by name or namespace must return only keys that the user is allowed to read.
func TestSelectorsReturnOnlyPermittedKeys(t *testing.T) {
	t.Parallel()
	m := start(t, newAuthority(t), server.Config{})
	for _, key := range []string{"configmaps/shop/a", "configmaps/shop/z", "namespaces/shop", "secrets/kube-system/shop-admin", "secrets/shop/shop-admin"} {
		m.put(t, "/registry/"+key, "value")
	}
	m.addUser(t, "shop", "/registry/secrets/shop", "/registry/secrets/shoq")
	m.addUser(t, "half", "/registry/", "/registry/configmaps/shop/m")
	m.enableAuth(t)

	_, body := get(t, m.clientTLS(t, "shop"), m.secure+apiPath+"objectversions?fieldSelector=resource=secrets,objectName=shop-admin")
	assert.Contains(t, body, `"namespace":"shop"`)
	assert.NotContains(t, body, "kube-system")
	for _, user := range []string{"half", "root"} {
		_, body = m.call(t, m.clientTLS(t, user),
			`pebbledash.history.v1.History/Versions key:"/registry/" range_end:"/registry/configmaps/shop/m" namespace:"shop"`)
		assert.Equal(t, []string{"/registry/configmaps/shop/a"}, regexp.MustCompile(`/registry/[^"]*`).FindAllString(body, -1), user)
	}
}

func TestContinueTokenHidesForbiddenKeys(t *testing.T) {
	t.Parallel()
	m := start(t, nil, server.Config{})
	for i := range 65 { // Write more data than the server scans for one page.
		m.put(t, fmt.Sprint("/registry/secrets/hidden/", i), strings.Repeat("x", 1<<20))
	}
	m.put(t, "/registry/secrets/shop/a", "value")
	m.addUser(t, "shop", "/registry/secrets/shop/", "/registry/secrets/shop0")
	m.enableAuth(t)

	_, body := get(t, nil, withPassword(m.plain, "shop")+apiPath+"objectversions?limit=1")
	var list struct{ Metadata struct{ Continue string } }
	require.NoError(t, json.Unmarshal([]byte(body), &list))
	text, err := base64.RawURLEncoding.DecodeString(list.Metadata.Continue)
	require.NoError(t, err)
	var token struct{ Key []byte }
	require.NoError(t, json.Unmarshal(text, &token), body)
	require.Equal(t, "/registry/secrets/shop/a", string(token.Key))
}

// When an HTTP request carries a password, the member logs the user in and caches the token. A role change invalidates
// this token, but the password must keep working.
func TestPasswordOutlivesItsToken(t *testing.T) {
	t.Parallel()
	key := filepath.Join(t.TempDir(), "key")
	require.NoError(t, os.WriteFile(key, []byte(strings.Repeat("k", 32)), 0o600))
	m := start(t, newAuthority(t), server.Config{Args: []string{"--auth-token=jwt,sign-method=HS256,priv-key=" + key}})
	m.enableAuth(t)
	for _, role := range []string{"a", "b"} {
		_, err := m.root.RoleAdd(t.Context(), role)
		require.NoError(t, err)
		code, _ := get(t, m.clientTLS(t, "nobody"), withPassword(m.secure, "root")+"/console/keys")
		require.Equal(t, http.StatusOK, code)
	}

	// If the client sends its own token, and the token is outdated, the client gets an error rather than an empty list.
	login, err := m.root.Authenticate(t.Context(), "root", "root")
	require.NoError(t, err)
	client := http.Client{Transport: &http.Transport{TLSClientConfig: m.clientTLS(t, "nobody"), DisableKeepAlives: true}}
	for _, want := range []int{http.StatusOK, http.StatusUnauthorized} {
		req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, m.secure+apiPath+"objectversions", nil)
		require.NoError(t, err)
		req.Header.Set("Authorization", "Bearer "+login.Token)
		resp, err := client.Do(req)
		require.NoError(t, err)
		require.NoError(t, resp.Body.Close())
		require.Equal(t, want, resp.StatusCode)
		_, err = m.root.RoleAdd(t.Context(), resp.Status)
		require.NoError(t, err)
	}
}

// By default no listener serves a web page, even one that uses DNS rebinding. Other programs may use any host name.
func TestWebPagesAreRefusedByDefault(t *testing.T) {
	t.Parallel()
	const browser = "Mozilla/5.0 (X11; Linux x86_64; rv:140.0) Gecko/20100101 Firefox/140.0"
	m := start(t, nil, server.Config{})
	expect := func(want int, method, url string, header ...string) {
		t.Helper()
		resp, err := send(t.Context(), nil, method, url, header...)
		require.NoError(t, err)
		require.NoError(t, resp.Body.Close())
		assert.Equal(t, want, resp.StatusCode, "%s %s %q", method, url, header)
		assert.Empty(t, resp.Header.Get("Access-Control-Allow-Origin"))
	}
	for url, method := range map[string]string{
		m.Endpoint() + "/v3/maintenance/status": http.MethodPost, m.Endpoint() + "/metrics": http.MethodGet,
		m.metrics + "/flagz": http.MethodGet, m.plain + apiPath + "storedresources": http.MethodGet,
	} {
		expect(http.StatusOK, method, url, "Host", "store.example")
		expect(http.StatusOK, method, url, "User-Agent", browser)
		expect(http.StatusForbidden, method, url, "Origin", "http://pages.example")
		expect(http.StatusForbidden, http.MethodOptions, url, "Origin", "http://pages.example", "Access-Control-Request-Method", method)
		expect(http.StatusMisdirectedRequest, method, url, "Origin", "http://pages.example", "Host", "pages.example")
		expect(http.StatusMisdirectedRequest, method, url, "User-Agent", browser, "Host", "pages.example")
	}
	watch := strings.Replace(m.Endpoint(), "http", "ws", 1) + "/v3/watch"
	for want, header := range map[int]http.Header{
		http.StatusSwitchingProtocols: {"Host": {"store.example"}},
		http.StatusForbidden:          {"Origin": {"http://pages.example"}},
		http.StatusMisdirectedRequest: {"Origin": {"http://pages.example"}, "Host": {"pages.example"}, "User-Agent": {browser}},
	} {
		conn, resp, err := websocket.DefaultDialer.DialContext(t.Context(), watch, header)
		if err == nil {
			require.NoError(t, conn.Close())
		}
		require.NotNil(t, resp, err)
		require.NoError(t, resp.Body.Close())
		assert.Equal(t, want, resp.StatusCode, header)
	}
	// With users, a browser may reach the login by any name.
	m.enableAuth(t)
	expect(http.StatusUnauthorized, http.MethodGet, m.plain+apiPath+"storedresources", "User-Agent", browser, "Host", "store.example")
}

func TestWebSocketOrigin(t *testing.T) {
	t.Parallel()
	m := start(t, nil, server.Config{})
	for origin, want := range map[string]int{
		m.plain: http.StatusSwitchingProtocols, "http://pages.example": http.StatusForbidden, m.metrics: http.StatusForbidden,
	} {
		url := strings.Replace(m.plain, "http", "ws", 1) + apiPath + "raftgroups?watch=true"
		conn, resp, err := websocket.DefaultDialer.DialContext(t.Context(), url, http.Header{"Origin": {origin}})
		if err == nil {
			require.NoError(t, conn.Close())
		}
		require.NotNil(t, resp, err)
		require.NoError(t, resp.Body.Close())
		assert.Equal(t, want, resp.StatusCode, origin)
	}
}

func TestWatchWithoutResourceVersion(t *testing.T) {
	t.Parallel()
	m := start(t, nil, server.Config{})
	code, body := get(t, nil, m.plain+apiPath+"clustermembers?watch=true&timeoutSeconds=1")
	require.Equal(t, http.StatusOK, code)
	require.NotContains(t, body, "BOOKMARK")
}

// A watch stops showing a resource when the permission is revoked, and ends when its user is deleted.
func TestWatchObeysPermissionChanges(t *testing.T) {
	t.Parallel()
	m := start(t, newAuthority(t), server.Config{})
	m.put(t, "/registry/secrets/a/b", "value")
	m.addUser(t, "reader", "/registry/secrets/", "/registry/secrets0")
	m.addUser(t, "pods", "/registry/pods/", "/registry/pods0")
	m.enableAuth(t)
	resp, err := send(t.Context(), m.clientTLS(t, "reader"), http.MethodGet, m.secure+apiPath+"storedresources?watch=true&allowWatchBookmarks=true")
	require.NoError(t, err)
	defer resp.Body.Close()
	events := json.NewDecoder(resp.Body)
	// This helper reads watch events until it sees the given text, and returns all that it has read.
	until := func(text string) string {
		var all strings.Builder
		for !strings.Contains(all.String(), text) {
			var event json.RawMessage
			require.NoError(t, events.Decode(&event), "after %s", &all)
			all.Write(event)
		}
		return all.String()
	}
	require.Contains(t, until("BOOKMARK"), `"name":"secrets"`)

	_, err = m.root.UserRevokeRole(t.Context(), "reader", "reader")
	require.NoError(t, err)
	_, err = m.root.UserGrantRole(t.Context(), "reader", "pods")
	require.NoError(t, err)
	m.put(t, "/registry/secrets/hidden/b", "value")
	m.put(t, "/registry/pods/later/b", "value")
	require.NotContains(t, until("later"), "hidden")

	_, err = m.root.UserDelete(t.Context(), "reader")
	require.NoError(t, err)
	require.NotContains(t, until(`"code":401`), "hidden")
	require.ErrorIs(t, events.Decode(new(any)), io.EOF)
}
