package console

import (
	"fmt"
	"os/exec"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// TestControlPlanes opens a shared store through "pebbledash console", and finds a tenant's deleted namespace.
func TestControlPlanes(t *testing.T) {
	chromium := findChromium(t)
	binary := server.PebbledashOnly(t)
	urls, err := server.FreeURLs(1)
	require.NoError(t, err)
	store := server.Run(t, server.Config{Binary: binary.Path, Args: []string{
		"--listen-operators-urls=" + urls[0], "--console", "--etcd-prefix=/*", "--control-plane-quota-bytes=100000",
	}}).Endpoint()
	const (
		namespace = "/team-b/namespaces/shop"
		settings  = "/team-b/configmaps/shop/" + scriptPayload
	)
	put(t, store, "/team-a/configmaps/default/large", strings.Repeat("x", 90_000))
	put(t, store, namespace, `{"kind":"Namespace","metadata":{"name":"shop"}}`)
	put(t, store, settings, `{"kind":"ConfigMap","metadata":{"name":"settings"}}`)
	put(t, store, namespace, `{"kind":"Namespace","metadata":{"name":"shop","deletionTimestamp":"2026-12-01T14:05:00Z"}}`)
	remove(t, store, settings, namespace)

	b := openProxy(t, chromium, "80% used for /team-a", urls[0])
	b.checkPage("planes-overview")
	b.click("Control plane /team-a", "Quota used")
	b.checkPage("planes")
	put(t, store, "/team-b/configmaps/default/large", strings.Repeat("x", 50_000))
	b.waitForText("50% of")
	b.click("/team-b", "configmaps/")
	b.do(chromedp.Navigate(b.base + "/console/changed?from=1"))
	b.waitForText("deleted, with 1 object")
	b.waitForText("pebbledash history apply -n shop --at=4 --etcd-prefix=/team-b")
	b.do(chromedp.Click(chromedp.CSS("summary")))
	b.waitForText(scriptPayload)
	b.checkPage("action")
}

// openProxy opens the overview through "pebbledash console", and waits for a text.
func openProxy(t *testing.T, chromium, seen string, args ...string) *browser {
	t.Helper()
	proxy := exec.CommandContext(t.Context(), server.PebbledashOnly(t).Path, append([]string{"console"}, args...)...)
	out, err := proxy.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, proxy.Start())
	t.Cleanup(func() { _ = proxy.Wait() })
	var link string
	_, err = fmt.Fscanln(out, &link)
	require.NoError(t, err)
	base, _, _ := strings.Cut(link, "/console/")
	b := open(t, chromium, base)
	b.do(chromedp.Navigate(link))
	b.waitForText(seen)
	b.base = strings.TrimSuffix(get(b, chromedp.Evaluate[string](`location.href`)), "/console/")
	b.discardErrors("403")
	b.discardErrors("favicon")
	return b
}

// TestTenant opens the pages of a tenant whose quota is nearly full, and root's page of the other tenant.
func TestTenant(t *testing.T) {
	chromium := findChromium(t)
	urls, err := server.FreeURLs(1)
	require.NoError(t, err)
	store := server.Run(t, server.Config{Binary: server.PebbledashOnly(t).Path, Args: []string{
		"--listen-operators-urls=" + urls[0], "--console", "--etcd-prefix=/*", "--control-plane-quota-bytes=1Mi", "--bcrypt-cost=4",
	}}).Endpoint()
	addUsers(t, store, "team-a", "/team-a/")
	// The objects follow the grant, because a right does not reach back.
	for key, size := range map[string]int{"/team-a/configmaps/shop/catalog": 900_000, "/team-a/secrets/billing/db": 140_000, "/team-b/pods/neighbour/p": 5000} {
		put(t, store, key, `{"kind":"Thing","metadata":{"name":"x"}}`+strings.Repeat(" ", size))
	}
	post(t, store, "auth/enable", `{}`)

	b := openProxy(t, chromium, "/team-a has used 99% of its quota", urls[0], "--user=team-a:p")
	for i, page := range [][2]string{
		{"Overview", "99% of 1.0 MiB"},
		{"What fills it", "billing"},
		{"configmaps", "of /team-a"},
		{"Keys", "secrets"},
		{"History", "catalog"},
		{"Control plane /team-a", "Quota used"},
	} {
		b.click(page[0], page[1])
		b.requireAbsent("team-b", "neighbour", "of 2.0 GiB")
		b.checkPage(fmt.Sprint("tenant-", i))
	}

	b = openProxy(t, chromium, "80% used for /team-a", urls[0], "--user=root:p")
	for _, page := range []string{"store", "changed"} {
		b.do(chromedp.Navigate(b.base + "/console/" + page + "?plane=/team-b"))
		b.waitForText("neighbour")
		b.requireAbsent("billing")
		b.checkPage("root-" + page)
	}
}
