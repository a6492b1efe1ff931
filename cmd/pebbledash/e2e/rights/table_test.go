package rights

import (
	"crypto/tls"
	"encoding/json"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
	"text/tabwriter"

	"github.com/cockroachdb/datadriven"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/gateway/operators/console"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// objects lists the test's objects. They are stored in this order, from revision 2 on. The user "shop" may read only
// the first.
var objects = []struct {
	name, key string
	// telltale is a part of the key that no other key has.
	telltale string
}{
	{"own", "/registry/secrets/shop/trolley", "trolley"},
	{"foreign", "/registry/secrets/kube-system/shop-admin", "kube-system"},
	{"namespace", "/registry/namespaces/shop", "/registry/namespaces/shop"},
}

type caller struct {
	name string
	tls  *tls.Config
}

// TestAccessMatrix sends each request in testdata/table.txt with several identities, from anonymous to root.
func TestAccessMatrix(t *testing.T) {
	t.Parallel()
	m := start(t, newAuthority(t), server.Config{Args: []string{auditFlag}})
	m.addUser(t, "shop", "/registry/secrets/shop", "/registry/secrets/shoq")
	for _, o := range objects {
		m.put(t, o.key, `{"apiVersion":"v1","kind":"Thing","metadata":{"name":"x"},"spec":"value-of-`+o.name+`"}`)
	}
	m.enableAuth(t)
	wrong, err := newAuthority(t).Client("root")
	require.NoError(t, err)
	wrong.RootCAs = m.ca.Anonymous().RootCAs
	callers := []caller{
		{"no-cert", m.ca.Anonymous()}, {"wrong-cert", wrong}, {"no-user", m.clientTLS(t, "nobody")}, {"shop", m.clientTLS(t, "shop")}, {"root", m.clientTLS(t, "root")},
	}
	routes := m.routes(t)

	datadriven.RunTest(t, "testdata/table.txt", func(t *testing.T, d *datadriven.TestData) string {
		var out strings.Builder
		table := tabwriter.NewWriter(&out, 0, 0, 2, ' ', 0)
		for _, c := range callers {
			fmt.Fprint(table, c.name, "\t")
		}
		fmt.Fprintln(table, "request")
		for row := range strings.SplitSeq(d.Input, "\n") {
			request := strings.Replace(row, "API/", apiPath, 1)
			routes[d.Cmd] = slices.DeleteFunc(routes[d.Cmd], func(route *regexp.Regexp) bool { return route.MatchString(request) })
			for _, c := range callers {
				result, body := m.sendToListener(t, d.Cmd, c, request)
				fmt.Fprint(table, result, revealedObjects(request, body), "\t")
				if c.name != "root" {
					require.NotRegexp(t, "foreign|namespace", revealedObjects(request, body), "%s asks for %s", c.name, row)
				}
			}
			fmt.Fprintln(table, row)
		}
		require.NoError(t, table.Flush())
		return out.String()
	})
	for listener, left := range routes {
		require.Empty(t, left, "these routes of %q need a row", listener)
	}
}

// sendToListener sends a request to a listener, which is named as in testdata/table.txt.
func (m *member) sendToListener(t *testing.T, listener string, c caller, request string) (result, body string) {
	t.Helper()
	switch listener {
	case "clients-grpc":
		return m.call(t, c.tls, request)
	case "clients-https":
		return fetch(t, c.tls, m.Endpoint()+request)
	case "metrics":
		return fetch(t, nil, m.metrics+request)
	}
	require.Equal(t, "operators", listener)
	// Over plain http the caller has no certificate, and a password alone is not accepted.
	result, _ = fetch(t, nil, withPassword(m.plain, c.name)+request)
	require.Equal(t, "401", result, "%s asks for %s by http", c.name, request)
	return fetch(t, c.tls, m.secure+request)
}

// revealedObjects lists the objects that a response body reveals. An object appears as "+name" if the body
// contains its value, and as "+(name)" if the body contains only its key.
func revealedObjects(request, body string) string {
	var all strings.Builder
	for _, o := range objects {
		if strings.Contains(body, "value-of-"+o.name) {
			all.WriteString("+" + o.name)
		} else if strings.Contains(body, o.telltale) && !strings.Contains(request, o.telltale) {
			// A key counts as revealed only if the request did not contain it.
			all.WriteString("+(" + o.name + ")")
		}
	}
	return all.String()
}

// routes returns patterns for the routes that the member advertises, by listener.
func (m *member) routes(t *testing.T) map[string][]*regexp.Regexp {
	t.Helper()
	all := map[string][]*regexp.Regexp{}
	add := func(listener, pattern string) {
		pattern = strings.NewReplacer("{name}", "[^/?]+", "{namespace}", "[^/?]+").Replace(strings.TrimSuffix(pattern, "/"))
		all[listener] = append(all[listener], regexp.MustCompile("^"+pattern+`/?($|[? ])`))
	}
	_, body := get(t, nil, m.metrics+"/metrics")
	for _, match := range regexp.MustCompile(`grpc_server_started_total{grpc_method="(\w+)",grpc_service="([\w.]+)"`).FindAllStringSubmatch(body, -1) {
		add("clients-grpc", match[2]+"/"+match[1])
	}
	_, body = get(t, nil, m.metrics+"/statusz")
	for _, path := range regexp.MustCompile(`/\w+`).FindAllString(body, -1) {
		add("metrics", path+"(/.*)?")
		add("clients-https", path+"(/.*)?")
	}
	var index struct{ Paths []string }
	_, body = get(t, m.clientTLS(t, "root"), m.secure+"/")
	require.NoError(t, json.Unmarshal([]byte(body), &index))
	for _, path := range index.Paths {
		add("operators", regexp.MustCompile(`^(/healthz|/livez|/readyz)/.*`).ReplaceAllString(path, "$1"))
	}
	var spec struct{ Paths map[string]any }
	_, body = get(t, m.clientTLS(t, "root"), m.secure+"/openapi/v2")
	require.NoError(t, json.Unmarshal([]byte(body), &spec))
	require.Contains(t, spec.Paths, apiPath+"objectversions")
	for path := range spec.Paths {
		add("operators", path)
	}
	for _, path := range console.Routes() {
		add("operators", console.Path+path)
	}
	require.Len(t, all, 4)
	return all
}
