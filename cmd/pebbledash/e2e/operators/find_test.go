package operators

import (
	"bytes"
	"encoding/json"
	"html"
	"net/http"
	"net/url"
	"os/exec"
	"regexp"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/pebbledash/pebbledash/gateway/operators/v1alpha1"
)

// The console, the command and the API return the same search results.
func TestFind(t *testing.T) {
	c, port := startConsole(t)
	base := "http://127.0.0.1:" + port
	put(t, c, "/registry/deployments/one/web", `{"kind":"Deployment","metadata":{"labels":{"app":"web"}},"spec":{"image":"Nginx:1.2"}}`)
	put(t, c, "/registry/deployments/two/web", `{"kind":"Deployment","metadata":{"labels":{"app":"web"}},"spec":{"image":"caddy"}}`)
	find := func(args ...string) (stdout, stderr string, err error) {
		var out, notes bytes.Buffer
		cmd := exec.CommandContext(t.Context(), target.Path, append([]string{"find", "--endpoints=" + c.Endpoints()[0]}, args...)...)
		cmd.Stdout = &out
		cmd.Stderr = &notes
		err = cmd.Run()
		return out.String(), notes.String(), err
	}
	for query, want := range map[string]struct {
		keys    []string
		problem string
	}{
		"nginx":              {keys: []string{"deployments/one/web"}},
		"app=web":            {keys: []string{"deployments/one/web", "deployments/two/web"}},
		"deploy/web ns:two":  {keys: []string{"deployments/two/web"}},
		"kind:widgets":       {keys: []string{"example.com/widgets/one/w"}},
		"kind:secret name:s": {keys: []string{"secrets/one/s"}},
		password:             {},
		"kind:deploymnets":   {problem: `no such resource: "deploymnets"`},
		"ns:three":           {problem: "no such namespace"},
	} {
		code, page := httpGet(t, http.DefaultClient, base+"/console/find?q="+url.QueryEscape(query), nil)
		require.Equal(t, want.problem == "", code == http.StatusOK, query)
		require.Contains(t, html.UnescapeString(page), want.problem, query)
		require.Equal(t, want.keys, linkedKeys(t, page, "object"), query)

		out, notes, err := find("-w", "json", query)
		require.Equal(t, want.keys == nil, err != nil, "%s: %s", query, notes)
		require.Contains(t, notes, want.problem, query)
		var keys []string
		for _, match := range regexp.MustCompile(`"key":"/registry/([^"]+)"`).FindAllStringSubmatch(out, -1) {
			keys = append(keys, match[1])
		}
		require.Equal(t, want.keys, keys, query)

		selector := regexp.MustCompile(`[=,]`).ReplaceAllString(query, `\$0`)
		code, body := httpGet(t, http.DefaultClient, base+apiPath+"objectversions?fieldSelector="+url.QueryEscape("search="+selector), nil)
		require.Equal(t, want.problem == "", code == http.StatusOK, body)
		var list v1alpha1.ObjectVersionList
		require.NoError(t, json.Unmarshal([]byte(body), &list))
		require.Len(t, list.Items, len(want.keys), query)
	}
	out, notes, err := find("image", "-l", "app=web", "nginx")
	require.NoError(t, err, notes)
	require.Regexp(t, `^NAMESPACE +OBJECT +SIZE +AGE +MATCH\none +deployments/web +\d+ B `, out)
	require.Contains(t, notes, "encrypted or damaged values that could not be searched: 1")
	_, notes, err = find("--kind=deploy", "--limit=1")
	require.NoError(t, err)
	require.Contains(t, notes, "1 of 2 matches")
	_, page := httpGet(t, http.DefaultClient, base+"/console/find?q=document.title&namespace=one", nil)
	require.Contains(t, page, "2 matches")
	require.NotContains(t, page, xssPayload)
}

// linkedKeys finds the links in page that point to /console/<to>, and returns their keys without the prefix /registry/.
func linkedKeys(t *testing.T, page, to string) (keys []string) {
	t.Helper()
	for _, match := range regexp.MustCompile(`href="/console/`+to+`\?key=([^"&]+)"`).FindAllStringSubmatch(page, -1) {
		key, err := url.QueryUnescape(match[1])
		require.NoError(t, err)
		keys = append(keys, regexp.MustCompile(`^/registry/`).ReplaceAllString(key, ""))
	}
	slices.Sort(keys)
	return slices.Compact(keys)
}

// The console's History and Live pages can be limited to a scope: an object, a resource, a namespace or a prefix. A
// scope that does not exist gives an error.
func TestConsoleScopes(t *testing.T) {
	c, port := startConsole(t)
	base := "http://127.0.0.1:" + port + "/console/"
	const (
		shop  = "deployments/shop/web"
		bank  = "deployments/bank/web"
		other = "deployments/shop/web-2"
	)
	for _, key := range []string{shop, bank, other, "minions/n", "services/specs/shop/s", "example.com/gadgets/gone/g"} {
		put(t, c, "/registry/"+key, object("alice"))
	}
	put(t, c, "plain/a", "text")
	_, err := c.Delete(t.Context(), "/registry/example.com/gadgets/", clientv3.WithPrefix())
	require.NoError(t, err)
	for of, want := range map[string][]string{
		"deployments/web":         {bank, shop},
		"deploy/shop/web":         {shop},
		"deployments/shop/":       {shop, other},
		"deployments":             {bank, shop, other},
		"node/n":                  {"minions/n"},
		"services/specs/shop/s":   {"services/specs/shop/s"},
		"svc/shop/s":              {"services/specs/shop/s"},
		"widgets/w":               {"example.com/widgets/one/w"},
		"gadgets.example.com/g":   {"example.com/gadgets/gone/g"},
		"gone":                    {"example.com/gadgets/gone/g"},
		"bank":                    {bank},
		"/registry/deployments/b": {bank},
		"plain/":                  {"plain/a"},
	} {
		code, page := httpGet(t, http.DefaultClient, base+"changed?from=1&of="+of, nil)
		require.Equal(t, http.StatusOK, code, page)
		require.Equal(t, want, linkedKeys(t, page, "versions"), "history of %s", of)
		code, page = httpGet(t, http.DefaultClient, base+"live?of="+of, nil)
		require.Equal(t, http.StatusOK, code, page)
		require.Equal(t, want, linkedKeys(t, page, "object"), "live of %s", of)
	}
	for page, want := range map[string]string{
		"changed?of=deploymnets/web":      "no such resource",
		"changed?of=shpo":                 "no such namespace or resource",
		"changed?of=deployments/shpo/web": "no such namespace",
		"changed?of=deployments/wbe":      "did not exist at the selected time",
		"changed?of=/registry/pdos/":      "did not exist at the selected time",
		"live?of=deploymnets/web":         "no such resource",
		"live?of=shpo":                    "no such namespace or resource",
	} {
		code, body := httpGet(t, http.DefaultClient, base+page, nil)
		require.Equal(t, http.StatusNotFound, code, page)
		require.Contains(t, body, want, page)
		require.NotContains(t, body, "Nothing has changed", page)
	}
	_, page := httpGet(t, http.DefaultClient, base+"changed?from=now&of=deployments/web", nil)
	require.Contains(t, page, "Nothing has changed")
	_, page = httpGet(t, http.DefaultClient, base+"keys?prefix=/registry/deployments/", nil)
	require.Regexp(t, `(?s)>bank/<.*?"n">1<.*>shop/<.*?"n">2<.*>All<.*?"n">3<`, page)
}
