package operators

import (
	"encoding/base64"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"testing"

	"github.com/stretchr/testify/require"
)

// configMapJSON returns a config map as kube-apiserver would store it in JSON.
func configMapJSON(namespace, name, colour string) string {
	return fmt.Sprintf(`{"apiVersion":"v1","kind":"ConfigMap","metadata":{"name":%q,"namespace":%q,"labels":{"is":%q}},"data":{"colour":%q}}`,
		name, namespace, colour, colour)
}

// versionsOf parses one page of a list of versions. It returns the name and the change of each version, and the
// continue token.
func versionsOf(t *testing.T, page string) (all []string, next string) {
	t.Helper()
	var list struct {
		Metadata struct{ Continue string }
		Items    []struct {
			Metadata struct{ Namespace, Name string }
			Change   string
		}
	}
	require.NoError(t, json.Unmarshal([]byte(page), &list), page)
	for _, v := range list.Items {
		all = append(all, v.Metadata.Namespace+"/"+v.Metadata.Name+" "+v.Change)
	}
	return all, list.Metadata.Continue
}

// TestObjectVersions lists, filters and reads object versions through the operators' API. The history command must
// print the same output whether it uses this API or connects directly to a member.
func TestObjectVersions(t *testing.T) {
	c, api := start(t)
	put(t, c, "/registry/configmaps/one/a", configMapJSON("one", "a", "red"))   // revision 2
	put(t, c, "/registry/configmaps/one/a", configMapJSON("one", "a", "green")) // revision 3
	put(t, c, "/registry/configmaps/one/b", configMapJSON("one", "b", "red"))   // revision 4
	put(t, c, "/registry/configmaps/two/a", configMapJSON("two", "a", "red"))   // revision 5
	put(t, c, "/registry/example.com/widgets/w", `{"apiVersion":"example.com/v1","kind":"Widget","metadata":{"name":"w"}}`)
	put(t, c, "/registry/namespaces/one", `{"apiVersion":"v1","kind":"Namespace","metadata":{"name":"one"}}`)
	put(t, c, "/registry/ranges/serviceips", `{"kind":"RangeAllocation","apiVersion":"v1","metadata":{}}`)
	_, err := c.Delete(t.Context(), "/registry/configmaps/one/a") // revision 9
	require.NoError(t, err)

	table := kubectl(t, api, "get", "objectversions", "-n", "one", "--field-selector=resource=cm,objectName=a", "--chunk-size=1")
	require.Regexp(t, `(?s)^NAME +AGE +BY +CHANGE\nconfigmaps:a:2 +\d+s +created\nconfigmaps:a:3 +\d+s +data.colour: red → green, .*\nconfigmaps:a:9 +\d+s +deleted\n$`, table)
	require.Contains(t, kubectl(t, api, "get", "ov", "-n", "one", "configmaps:a:3", "-o", "jsonpath={.change}: {.object.data}"), `: {"colour":"green"}`)

	one := []string{
		"one/configmaps:a:2 created", "one/configmaps:a:3 data.colour: red → green, metadata.labels.is: red → green",
		"one/configmaps:a:9 deleted", "one/configmaps:b:4 created", "/namespaces:one:7 created",
	}
	for name, c := range map[string]struct {
		path  string
		query url.Values
		want  []string
	}{
		"a namespace":     {"namespaces/one/", nil, one},
		"everything":      {"", nil, append(append(append([]string{}, one[:4]...), "two/configmaps:a:5 created", "/widgets.example.com:w:6 created"), one[4], "/ranges:serviceips:8 created")},
		"a custom object": {"", url.Values{"fieldSelector": {"resource=widgets.example.com,objectName=w"}}, []string{"/widgets.example.com:w:6 created"}},
		"moments":         {"namespaces/one/", url.Values{"fieldSelector": {"resource=configmaps,from=3,to=4"}}, []string{"one/configmaps:a:3 changed: the previous version is unknown", one[3]}},
		"labels":          {"namespaces/one/", url.Values{"labelSelector": {"is=green"}}, one[1:3]},
	} {
		for _, limit := range []string{"0", "1", "2"} {
			var got []string
			for next, pages := "", 0; pages == 0 || next != ""; pages++ {
				query := url.Values{"limit": {limit}, "continue": {next}}
				for k, v := range c.query {
					query[k] = v
				}
				code, body := httpGet(t, http.DefaultClient, api+apiPath+c.path+"objectversions?"+query.Encode(), nil)
				require.Equal(t, http.StatusOK, code, body)
				var page []string
				page, next = versionsOf(t, body)
				got = append(got, page...)
				require.Less(t, pages, 20)
			}
			require.Equal(t, c.want, got, "%s, by %s", name, limit)
		}
	}
	for _, bad := range []string{
		"fieldSelector=resource!%3Dpods", "fieldSelector=colour%3Dred", "fieldSelector=objectName%3Da", "fieldSelector=resource%3Da/b/c",
		"fieldSelector=from%3Dnever", "fieldSelector=from%3D1000", "fieldSelector=from%3D5,to%3D4", "continue=x", "fieldSelector=resource%3Dnodes",
		"fieldSelector=resource%3Dconfigmaps,resource%3Dsecrets",
	} {
		code, body := httpGet(t, http.DefaultClient, api+apiPath+"namespaces/one/objectversions?"+bad, nil)
		require.Equal(t, http.StatusBadRequest, code, "%s: %s", bad, body)
	}
	for _, missing := range []string{"configmaps:a:4", "configmaps:a:1000", "configmaps:a:x", "configmaps:a", "a", "configmaps:c:3"} {
		code, body := httpGet(t, http.DefaultClient, api+apiPath+"namespaces/one/objectversions/"+missing, nil)
		require.Equal(t, http.StatusNotFound, code, "%s: %s", missing, body)
	}

	// A store without users serves anonymous callers. But it refuses a request whose proxy headers (X-Remote-User)
	// do not come from a known kube-apiserver.
	code, body := httpGet(t, http.DefaultClient, api+apiPath+"objectversions", func(r *http.Request) { r.Header.Set("X-Remote-User", "somebody") })
	require.Equal(t, http.StatusUnauthorized, code, body)
	// To prevent DNS rebinding attacks, the member also refuses a request with an unknown Host header.
	code, body = httpGet(t, http.DefaultClient, api+apiPath+"objectversions", func(r *http.Request) { r.Host = "example.com" })
	require.Equal(t, http.StatusForbidden, code, body)

	// The command gives the same output with a kubeconfig as with a member's endpoint.
	config := t.TempDir() + "/config"
	require.NoError(t, os.WriteFile(config, []byte(`{"apiVersion":"v1","kind":"Config","current-context":"c",
		"clusters":[{"name":"c","cluster":{"server":"`+api+`"}}],"contexts":[{"name":"c","context":{"cluster":"c","namespace":"one"}}]}`), 0o600))
	for _, args := range [][]string{
		{"versions", "configmaps/a", "-n", "one"},
		{"versions", "widgets.example.com/w", "-n", "one"},
		{"changes", "-n", "one", "--from=2", "-w", "json"},
		{"diff", "-A", "--from=3"},
		{"manifests", "-n", "one", "--at=4"},
	} {
		want := run(t, target.Path, append([]string{"history", "--endpoints=" + c.Endpoints()[0]}, args...)...)
		require.NotEmpty(t, want)
		require.Equal(t, want, run(t, target.Path, append([]string{"history", "--kubeconfig=" + config}, args...)...), "%s", args)
	}
	for _, query := range []string{"kind:cm ns:one", `"a"`} {
		want := run(t, target.Path, "find", "--endpoints="+c.Endpoints()[0], "--limit=1", query)
		require.Equal(t, want, run(t, target.Path, "find", "--kubeconfig="+config, "--limit=1", query))
	}
	// As a kubectl plugin, the command uses the kubeconfig by default.
	plugin := t.TempDir() + "/kubectl-pebbledash"
	require.NoError(t, os.Symlink(target.Path, plugin))
	t.Setenv("KUBECONFIG", config)
	require.Contains(t, run(t, plugin, "history", "versions", "configmaps/a"), "red → green")
}

func run(t *testing.T, name string, args ...string) string {
	t.Helper()
	out, err := exec.CommandContext(t.Context(), name, args...).CombinedOutput()
	require.NoError(t, err, "%s: %s", args, out)
	return string(out)
}

// A user sees only the versions of objects that they may read.
func TestObjectVersionsOfUsers(t *testing.T) {
	c, api := start(t)
	for _, namespace := range []string{"one", "two"} {
		put(t, c, "/registry/configmaps/"+namespace+"/a", configMapJSON(namespace, "a", "red"))
		put(t, c, "/registry/secrets/"+namespace+"/a", configMapJSON(namespace, "a", "hidden"))
	}
	enableAuth(t, c, "/registry/configmaps/one/")

	as := func(user, path string) (int, string) {
		return httpGet(t, http.DefaultClient, api+apiPath+path, func(r *http.Request) { r.SetBasicAuth(user, "secret of "+user) })
	}
	for path, want := range map[string]int{
		"objectversions": http.StatusOK, "namespaces/one/objectversions": http.StatusOK,
		"namespaces/two/objectversions":                                                 http.StatusOK,
		"namespaces/one/objectversions?fieldSelector=resource%3Dconfigmaps":             http.StatusOK,
		"namespaces/one/objectversions/configmaps:a:2":                                  http.StatusOK,
		"objectversions?fieldSelector=resource%3Dconfigmaps":                            http.StatusForbidden,
		"namespaces/two/objectversions?fieldSelector=resource%3Dconfigmaps":             http.StatusForbidden,
		"namespaces/one/objectversions?fieldSelector=resource%3Dsecrets":                http.StatusForbidden,
		"namespaces/one/objectversions?fieldSelector=resource%3Dsecrets,objectName%3Da": http.StatusForbidden,
		"namespaces/one/objectversions/secrets:a:3":                                     http.StatusForbidden,
	} {
		code, body := as("reader", path)
		require.Equal(t, want, code, "%s: %s", path, body)
		require.NotContains(t, body, "hidden", path)
		require.NotContains(t, body, `"namespace":"two"`, path)
		code, _ = as("root", path)
		require.Equal(t, http.StatusOK, code, path)
	}
	// A continue token grants no access.
	for _, key := range []string{"/registry/secrets/one/a", "/registry/configmaps/two/a", "/registry/configmaps/", "/"} {
		token, err := json.Marshal(map[string]any{"key": []byte(key), "revision": 0, "from": 0, "to": 0})
		require.NoError(t, err)
		path := "namespaces/one/objectversions?continue=" + base64.RawURLEncoding.EncodeToString(token)
		for _, path := range []string{path, path + "&fieldSelector=resource%3Dconfigmaps"} {
			code, body := as("reader", path)
			require.Equal(t, http.StatusOK, code, body)
			require.NotContains(t, body, "hidden", key)
			require.NotContains(t, body, `"namespace":"two"`, key)
		}
	}
}

// In the name "gadgets.v2.io", the API group is "v2.io". The server must not mistake "v2" for an API version.
func TestAPIGroupNotMistakenForVersion(t *testing.T) {
	c, api := start(t)
	put(t, c, "/registry/v2.io/gadgets/one/g", configMapJSON("one", "g", "red"))
	const name = "gadgets.v2.io:g:2"
	require.Contains(t, kubectl(t, api, "get", "ov", "-n", "one"), name)
	require.Equal(t, "created", kubectl(t, api, "get", "ov", "-n", "one", name, "-o", "jsonpath={.change}"))

	// In "widgets.v1.example.com", "v1" is the API version. The server must accept this form, as kubectl does.
	put(t, c, "/registry/example.com/widgets/one/w", configMapJSON("one", "w", "red"))
	require.Equal(t, "created", kubectl(t, api, "get", "ov", "-n", "one", "widgets.v1.example.com:w:3", "-o", "jsonpath={.change}"))
}
