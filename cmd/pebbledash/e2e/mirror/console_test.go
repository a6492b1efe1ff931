package mirror

import (
	"context"
	"html"
	"net/http"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/testing/server"
	"github.com/pebbledash/pebbledash/storage/route"
)

// suggestedCommands returns the commands on a page of the console.
func (m *mirror) suggestedCommands(page string) (all []string) {
	m.t.Helper()
	body, err := server.Fetch(m.t.Context(), m.tls, m.consoleURL+"/console/"+page)
	require.NoError(m.t, err)
	for _, match := range regexp.MustCompile(`<p class="command"><code>(.*?)</code>`).FindAllStringSubmatch(body, -1) {
		all = append(all, html.UnescapeString(match[1]))
	}
	require.NotEmpty(m.t, all, page)
	return all
}

func TestConsoleSuggestsCommandsThatWork(t *testing.T) {
	begin(t)
	for name, hasTLS := range map[string]bool{"plain": false, "TLS": true} {
		t.Run(name, func(t *testing.T) {
			s := startSource(t, sourceConfig{isPebbledash: true, hasTLS: hasTLS})
			s.put("/registry/"+route.MarkerPath, `{"apiVersion":"v1","kind":"Namespace","metadata":{"name":"kube-system"}}`)
			m := startMirror(s)
			m.awaitInStep(s)
			s.put(secretKey, configMap("private", secretText))
			m.awaitInStep(s)
			for _, page := range []string{"versions?key=" + secretKey, "find?q=" + secretText, "changed?of=shop&from=2"} {
				for _, command := range m.suggestedCommands(page) {
					require.Contains(t, command, "--endpoints="+m.clientURL)
					if !strings.Contains(command, " apply ") { // That needs a kube-apiserver.
						require.Regexp(t, "private|created", run(t, "sh", "-c", `pebbledash() { "$0" "$@"; }; `+command, target.Path), command)
					}
				}
			}
		})
	}
}

func TestShowsNoKeysOfIncompleteCopy(t *testing.T) {
	begin(t)
	s := startSource(t, sourceConfig{isPebbledash: true})
	s.put(secretKey, configMap("private", secretText))
	s.cut(false)
	m := startMirror(s)
	await(t, "the overview", func(ctx context.Context) error { return errorOf(server.Fetch(ctx, nil, m.consoleURL+"/console/")) })
	const api = "/apis/pebbledash.github.io/v1alpha1/"
	pages := []string{
		api + "objectversions", api + "storedresources", "/console/keys", "/console/store", "/console/find?q=a", "/console/changed?of=shop",
		"/console/live/changes", "/console/object?key=" + secretKey, "/console/versions?key=" + secretKey,
	}
	for _, page := range pages {
		code, body, err := server.Get(t.Context(), nil, m.consoleURL+page)
		require.NoError(t, err)
		require.Equal(t, http.StatusServiceUnavailable, code, page)
		require.Contains(t, body, "no complete copy", page)
	}
	s.heal()
	m.awaitInStep(s)
	for _, page := range pages {
		require.NoError(t, errorOf(server.Fetch(t.Context(), nil, m.consoleURL+page)))
	}
}
