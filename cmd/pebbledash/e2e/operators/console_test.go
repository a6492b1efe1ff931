package operators

import (
	"context"
	"encoding/base64"
	"html"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/pebbledash/pebbledash/gateway/operators/console"
	"github.com/pebbledash/pebbledash/pkg/testing/etcdclient"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// xssPayload is a script that would change a page's title if a browser ran it.
const xssPayload = `<script>document.title="broken"</script>`

const password = "hunter2"

// startConsole starts a member that serves the console. It returns a client of the member, and the console's port.
func startConsole(t *testing.T, flags ...string) (*clientv3.Client, string) {
	t.Helper()
	urls, err := server.FreeURLs(1)
	require.NoError(t, err)
	u, err := url.Parse(urls[0])
	require.NoError(t, err)
	s := server.Run(t, server.Config{Binary: target.Path, Args: append(flags, "--listen-operators-urls=http://127.0.0.1:"+u.Port(), "--console", "--bcrypt-cost=4")})
	c := etcdclient.New(t, clientv3.Config{}, s.Endpoint())
	secret := base64.StdEncoding.EncodeToString([]byte(password))
	for key, value := range map[string]string{
		"/registry/configmaps/one/a":             `{"apiVersion":"v1","kind":"ConfigMap","metadata":{"name":"a"},"data":{"x":"` + strings.ReplaceAll(xssPayload, `"`, `\"`) + `"}}`,
		"/registry/configmaps/one/" + xssPayload: xssPayload,
		"/registry/secrets/one/s":                `{"apiVersion":"v1","kind":"Secret","metadata":{"name":"s","annotations":{"kubectl.kubernetes.io/last-applied-configuration":"` + secret + `"}},"data":{"password":"` + secret + `"}}`,
		"/registry/example.com/widgets/one/w":    `{"apiVersion":"example.com/v1","kind":"Widget","metadata":{"name":"w"},"spec":{"size":3}}`,
		"/registry/secrets/one/not-an-object":    password,
		"/registry/configmaps/one/binary":        "\x00\xff\x01",
		"/registry/configmaps/one/is-encrypted":  "k8s:enc:aescbc:v1:key1:xyz",
	} {
		put(t, c, key, value)
	}
	return c, u.Port()
}

func objectPagePath(key string) string { return "object?key=" + url.QueryEscape(key) }

// The console's pages show the stored data as text, and do not interpret it as HTML.
func TestConsole(t *testing.T) {
	_, port := startConsole(t)
	base := "http://127.0.0.1:" + port + "/console/"
	covered := base64.StdEncoding.EncodeToString([]byte(password))
	for page, want := range map[string]string{
		"":                                      "Free disk",
		"store":                                 "widgets.example.com",
		"keys":                                  ">configmaps/<",
		"keys?prefix=/registry/configmaps/one/": ">is-encrypted<",
		objectPagePath("/registry/configmaps/one/a"):                          html.EscapeString(xssPayload),
		objectPagePath("/registry/configmaps/one/" + xssPayload):              html.EscapeString(xssPayload),
		objectPagePath("/registry/configmaps/one/binary"):                     "00 ff 01",
		objectPagePath("/registry/configmaps/one/is-encrypted"):               "is encrypted by kube-apiserver (aescbc:v1:key1)",
		objectPagePath("/registry/example.com/widgets/one/w"):                 "size: 3",
		objectPagePath("/registry/secrets/one/s"):                             "*** (7 bytes)",
		objectPagePath("/registry/secrets/one/s") + "&reveal=yes":             covered,
		objectPagePath("/registry/secrets/one/not-an-object"):                 "This is a secret.",
		objectPagePath("/registry/secrets/one/not-an-object") + "&reveal=yes": password,
		"live?prefix=/registry/":                                              "/registry/",
	} {
		code, body := httpGet(t, http.DefaultClient, base+page, nil)
		require.Equal(t, http.StatusOK, code, "%s: %s", page, body)
		require.Contains(t, body, want, page)
		require.NotContains(t, body, xssPayload, page)
		if !strings.Contains(page, "reveal") {
			require.NotContains(t, body, covered, page)
			require.NotContains(t, body, password, page)
		}
	}
	code, _ := httpGet(t, http.DefaultClient, base+objectPagePath("nothing"), nil)
	require.Equal(t, http.StatusNotFound, code)
	code, body := httpGet(t, http.DefaultClient, base+"live/changes?prefix=/registry/secrets/&from=0", nil)
	require.Equal(t, http.StatusOK, code)
	require.Contains(t, body, `created</td><td><a href="/console/object?key=%2fregistry%2fsecrets%2fone%2fs">`)
}

// The list of changes is the same after a compaction, although the member then reads it from the history.
func TestConsoleAfterCompaction(t *testing.T) {
	c, port := startConsole(t)
	put(t, c, "/registry/example.com/widgets/one/w", `{"apiVersion":"example.com/v1","kind":"Widget","metadata":{"name":"w"},"spec":{"size":4}}`)
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	last, err := c.Delete(ctx, "/registry/configmaps/one/a")
	require.NoError(t, err)
	base := "http://127.0.0.1:" + port + "/console/"
	page := func() string {
		code, body := httpGet(t, http.DefaultClient, base+"changed?from=2&of=one&to="+strconv.FormatInt(last.Header.Revision, 10), nil)
		require.Equal(t, http.StatusOK, code, body)
		_, rows, ok := strings.Cut(body, "<tbody>")
		require.True(t, ok, body)
		return rows
	}
	before := page()
	require.Contains(t, before, "spec.size: 3 → 4")
	require.Contains(t, before, ">deleted<")
	put(t, c, "/registry/configmaps/one/later", "later")
	_, err = c.Compact(ctx, last.Header.Revision, clientv3.WithCompactPhysical())
	require.NoError(t, err)
	require.Equal(t, before, page())
	code, body := httpGet(t, http.DefaultClient, base+objectPagePath("/registry/configmaps/one/a")+"&at="+strconv.FormatInt(last.Header.Revision-1, 10), nil)
	require.Equal(t, http.StatusOK, code, body)
	require.Contains(t, body, html.EscapeString(xssPayload))
	code, body = httpGet(t, http.DefaultClient, base+"keys?prefix=/registry/configmaps/&at="+strconv.FormatInt(last.Header.Revision-1, 10), nil)
	require.Equal(t, http.StatusOK, code, body)
	require.Contains(t, body, ">one/<")
	code, body = httpGet(t, http.DefaultClient, base+"changed?from=now&of=one", nil)
	require.Equal(t, http.StatusOK, code, body)
	require.NotContains(t, body, "widgets", "from=now must not list earlier changes")
}

// TestConsoleRights requests each route as a user who may read only config maps, and as an anonymous caller. The
// anonymous caller must get nothing.
func TestConsoleRights(t *testing.T) {
	c, port := startConsole(t)
	local := "http://127.0.0.1:" + port + "/console/"
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	then, err := c.Get(ctx, "k")
	require.NoError(t, err)
	enableAuth(t, c, "/registry/configmaps/")

	const (
		mine   = "?key=/registry/configmaps/one/a"
		secret = "?key=/registry/secrets/one/s"
	)
	atGrant := "&at=" + strconv.FormatInt(then.Header.Revision, 10)
	type rights struct{ may, mayNot []string }
	everybody := rights{may: []string{""}}
	table := map[string]rights{
		"":             everybody,
		"store":        {may: []string{"", "?of=configmaps", "?by=keys"}},
		"keys":         {[]string{"", "?prefix=/registry/configmaps/", "?prefix=/registry/configmaps/" + atGrant}, []string{"?prefix=/registry/", "?prefix=/registry/secrets/", "?prefix=/registry/&at=1s", "?prefix="}},
		"object":       {[]string{mine, mine + atGrant}, []string{secret, secret + "&at=2", secret + "&reveal=yes"}},
		"versions":     {[]string{mine}, []string{secret, "?key="}},
		"diff":         {[]string{mine}, []string{secret, secret + "&reveal=yes"}},
		"changed":      {[]string{"", "?of=/registry/configmaps/", "?of=cm/a", "?of=cm/one/a"}, []string{"?of=/registry/", "?of=one", "?of=secrets/s", "?of=/registry/secrets/", "?of=/"}},
		"live":         {may: []string{"", "?of=secrets/s", "?of=one"}},
		"find":         {may: []string{"", "?q=one", "?kind=secrets", "?q=name:s"}},
		"live/changes": {[]string{"?prefix=/registry/configmaps/"}, []string{"", "?prefix=/registry/secrets/"}},
		"planes":       everybody,
		"state":        everybody,
		"console.css":  everybody,
		"console.js":   everybody,
		"icon.svg":     everybody,
	}
	reader := func(r *http.Request) { r.SetBasicAuth("reader", "secret of reader") }
	for _, route := range console.Routes() {
		of, ok := table[route]
		require.True(t, ok, "the table has no rights for route %q", route)
		for code, queries := range map[int][]string{http.StatusOK: of.may, http.StatusForbidden: of.mayNot} {
			for _, q := range queries {
				page := local + route + q
				got, body := httpGet(t, http.DefaultClient, page, reader)
				require.Equal(t, code, got, "%s: %s", page, body)
				require.NotContains(t, body, ">secrets<", page)
				require.NotContains(t, body, "secrets/one", page)
				got, _ = httpGet(t, http.DefaultClient, page, nil)
				require.Equal(t, http.StatusUnauthorized, got, page)
				got, _ = httpGet(t, http.DefaultClient, page, func(r *http.Request) { r.SetBasicAuth("reader", "wrong") })
				require.Equal(t, http.StatusUnauthorized, got, page)
				got, _ = httpGet(t, http.DefaultClient, page, func(r *http.Request) { reader(r); r.Method = http.MethodPost })
				require.Equal(t, http.StatusMethodNotAllowed, got, page)
				got, _ = httpGet(t, http.DefaultClient, page, func(r *http.Request) { reader(r); r.Header.Set("Sec-Fetch-Site", "cross-site") })
				require.Equal(t, http.StatusForbidden, got, page)
			}
		}
	}
}
