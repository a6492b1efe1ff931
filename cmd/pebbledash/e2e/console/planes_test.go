package console

import (
	"encoding/base64"
	"fmt"
	"net/http"
	"os/exec"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// TestControlPlanes opens a shared store through "pebbledash console", and finds a tenant's deleted namespace.
func TestControlPlanes(t *testing.T) {
	chromium, binary := findChromium(t), server.PebbledashOnly(t)
	urls, err := server.FreeURLs(1)
	require.NoError(t, err)
	store := server.Run(t, server.Config{Binary: binary.Path, Args: []string{
		"--listen-operators-urls=" + urls[0], "--console", "--etcd-prefix=/*", "--control-plane-quota-bytes=100000",
	}}).Endpoint()
	const namespace, settings = "/team-b/namespaces/shop", "/team-b/configmaps/shop/" + scriptPayload
	put(t, store, "/team-a/configmaps/default/large", strings.Repeat("x", 90_000))
	put(t, store, namespace, `{"kind":"Namespace","metadata":{"name":"shop"}}`)
	put(t, store, settings, `{"kind":"ConfigMap","metadata":{"name":"settings"}}`)
	put(t, store, namespace, `{"kind":"Namespace","metadata":{"name":"shop","deletionTimestamp":"2026-12-01T14:05:00Z"}}`)
	for _, key := range []string{settings, namespace} {
		body := `{"key":"` + base64.StdEncoding.EncodeToString([]byte(key)) + `"}`
		resp, err := http.Post(store+"/v3/kv/deleterange", "application/json", strings.NewReader(body))
		require.NoError(t, err)
		require.NoError(t, resp.Body.Close())
	}

	proxy := exec.CommandContext(t.Context(), binary.Path, "console", urls[0])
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
	b.waitForText("80% used for /team-a")
	b.discardErrors("403")
	b.discardErrors("favicon")
	b.checkPage("planes-overview")
	b.click("Control plane /team-a", "Quota used")
	b.checkPage("planes")
	b.click("/team-b", "There are no keys")
	b.do(chromedp.Navigate(base + "/console/changed?from=1"))
	b.waitForText("deleted, with 1 object")
	b.waitForText("pebbledash history apply -n shop --at=4 --etcd-prefix=/team-b")
	b.do(chromedp.Click(chromedp.CSS("summary")))
	b.waitForText(scriptPayload)
	b.checkPage("action")
}
