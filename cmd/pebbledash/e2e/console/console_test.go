package console

import (
	"strconv"
	"strings"
	"testing"

	"github.com/chromedp/cdproto/emulation"
	"github.com/chromedp/chromedp"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// These script injections change the page's title if the browser runs them. markupName has no slash, so it fits into
// one segment of a key.
const (
	scriptPayload = `<script>document.title="broken"</script>`
	markupName    = `<img src=x onerror=document.title="broken">`
)

// TestConsole clicks through all pages.
func TestConsole(t *testing.T) {
	chromium := findChromium(t)
	apiserver := findKube(t)
	binary, err := server.Resolve(t.Context())
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, binary.Close()) })
	urls, err := server.FreeURLs(1)
	require.NoError(t, err)
	store := server.Run(t, server.Config{Binary: binary.Path, Args: []string{"--listen-operators-urls=" + urls[0], "--console"}})
	k := startKube(t, apiserver, store.Endpoint())

	const (
		in   = "/api/v1/namespaces/shop"
		apps = "/apis/apps/v1/namespaces/shop/deployments"
	)
	k.create(t, "/api/v1/namespaces", `{"metadata":{"name":"shop"}}`)
	first := k.create(t, in+"/configmaps", `{"metadata":{"name":"settings"},"data":{"colour":"red","planted":"`+strings.ReplaceAll(scriptPayload, `"`, `\"`)+`"}}`)
	k.create(t, in+"/secrets", `{"metadata":{"name":"password"},"stringData":{"p":"hunter2"}}`)
	k.create(t, apps, `{"metadata":{"name":"web"},"spec":{"replicas":2,"selector":{"matchLabels":{"app":"web"}},
		"template":{"metadata":{"labels":{"app":"web"}},"spec":{"containers":[{"name":"web","image":"web:1"}]}}}}`)
	k.change(t, apps+"/web", `{"metadata":{"labels":{"team":"checkout"}}}`)
	k.change(t, apps+"/web", `{"spec":{"template":{"spec":{"containers":[{"name":"web","image":"web:1.1"}]}}}}`)
	k.change(t, apps+"/web", `{"spec":{"replicas":5}}`)
	k.change(t, in+"/configmaps/settings", `{"data":{"colour":"green"}}`)
	k.change(t, in+"/secrets/password", `{"stringData":{"p":"hunter3"}}`)
	// Put the invalid objects under resources that kube-apiserver does not read.
	put(t, store.Endpoint(), "/registry/example.com/widgets/shop/"+scriptPayload, scriptPayload)
	put(t, store.Endpoint(), "/registry/example.com/"+markupName+"/"+markupName+"/a", scriptPayload)

	b := open(t, chromium, urls[0])
	b.waitForText("Last backup")
	b.waitForText("events")                                                   // "events" is a raft group
	b.do(chromedp.WaitReady(chromedp.CSS(`[data-plot=revision] path[d*=L]`))) // the plot has two points
	b.checkPage("overview")
	// The page's numbers change all the time, but the text for screen readers must change only with the cluster's
	// health.
	get(b, chromedp.Evaluate[bool](`(window.news = 0, new MutationObserver(() => news++).observe(document.getElementById("health"), {childList: true, subtree: true}), true)`))
	b.do(chromedp.WaitReady(chromedp.CSS(`[data-plot=revision] path[d*="L56 "]`))) // the plot has five points
	require.Zero(t, get(b, chromedp.Evaluate[int](`news`)))
	// A keyboard user can skip the navigation links, and sees the focus.
	const active = `document.activeElement.textContent + " " + getComputedStyle(document.activeElement).outlineStyle`
	b.do(chromedp.KeyEvent("\t"))
	require.Equal(t, "Skip to the content solid", get(b, chromedp.Evaluate[string](active)))
	b.do(chromedp.KeyEvent("\r"), chromedp.KeyEvent("\t"))
	require.True(t, get(b, chromedp.Evaluate[bool](`document.activeElement === document.body || document.getElementById("main").contains(document.activeElement)`)))

	b.click("What fills it", "Counted at")
	b.waitForText(markupName + ".example.com")
	b.checkPage("store")
	b.click(markupName+".example.com", "All resources")
	b.waitForText(markupName)
	b.checkPage("planted-resource")
	b.click("All resources", "Counted at")
	b.do(chromedp.Click(chromedp.CSS(`th a[href*=writes]`)))
	b.do(chromedp.WaitReady(chromedp.CSS(`th[aria-sort] a[href*=writes]`)))
	b.click("configmaps", "All resources")
	b.checkPage("resource")
	b.click("shop", "settings")
	b.checkPage("keys")
	b.click("registry/", "example.com/")
	b.click("example.com/", "widgets/")
	b.click("widgets/", "shop/")
	b.click("shop/", "<script>")
	b.click(strings.TrimSuffix(scriptPayload, "script>"), "script>") // The slash in "</script>" splits the name in two.
	b.click("script>", scriptPayload)
	b.checkPage("planted")

	// Browse to an object, its earlier versions, and their differences.
	b.click("Keys", "configmaps/")
	b.checkPage("folders")
	b.click("configmaps/", "shop/")
	b.click("shop/", "settings")
	b.click("settings", "colour: green")
	b.waitForText(scriptPayload)
	b.click("Managed fields", "manager: kubectl-patch")
	b.checkPage("object")
	b.click("Its history", "data.colour: red → green")
	b.checkPage("versions")
	b.do(chromedp.Click(chromedp.CSS(`.versions a`)))
	b.waitForText("pebbledash history apply /registry/configmaps/shop/settings --at=")
	b.checkPage("diff")
	b.click("In one column", "colour: red")
	b.checkPage("diff-lines")

	// A Secret stays hidden until the user asks to see it. This applies to its earlier versions too.
	b.click("Keys", "secrets/")
	b.click("secrets/", "shop/")
	b.click("shop/", "password")
	b.click("password", "This is a secret.")
	b.requireAbsent("aHVudGVyMw")
	b.click("Show it", "aHVudGVyMw")
	b.click("Its history", "data.p: changed")
	b.requireAbsent("aHVudGVy")
	b.do(chromedp.Click(chromedp.CSS(`.versions a`)))
	b.waitForText("(before)")
	b.requireAbsent("aHVudGVy")
	b.click("Show it", "aHVudGVyMg")

	// List the changes in one namespace.
	b.click("History", "secrets/shop/password")
	b.requireAbsent("endpointslices/default/kubernetes") // kube-apiserver's own changes would bury the others.
	b.click("Show them all", "secrets/shop/password")
	b.waitForText("endpointslices/default/kubernetes")
	b.fill("deployments/shop/web", "of", "shop")
	b.do(chromedp.WaitReady(chromedp.CSS(`[name=of][value=shop]`)))
	b.waitForText("spec.replicas: 2 → 5")
	b.requireAbsent("hunter", "endpointslices/default/kubernetes")
	b.checkPage("changed")

	b.fill(`no such resource: "deploymnets"`, "of", "deploymnets/web")
	b.discardErrors("404")
	b.checkPage("no-such-resource")
	b.fill("spec.replicas: 2 → 5", "of", "deployments/web")
	b.requireAbsent("configmaps/shop/settings")
	b.do(chromedp.Click(chromedp.CSS(`.changes a`)))
	b.waitForText("replicas: 5")
	b.checkPage("diff-deployment")
	b.click("Its history", "spec.replicas: 2 → 5")
	b.checkPage("versions-deployment")

	// The search field is on every page.
	b.do(chromedp.SendKeys(chromedp.CSS(`header input`), "WEB:1\r"))
	b.waitForText("spec.template.spec.containers[0].image: web:1")
	b.fill("Kinds", "q", "admin")
	b.checkPage("find")
	b.fill("Nothing matches.", "q", "hunter3")
	b.fill("password", "q", "", "kind", "secret", "namespace", "shop")

	// Browse the cluster at an earlier revision.
	b.click("Keys", "configmaps/")
	b.fill("This is the state at", "at", first)
	b.checkPage("then")
	b.click("configmaps/", "This is the state at")
	b.click("shop/", "settings")
	b.click("settings", "colour: red")
	b.waitForText("Restore this version")
	b.click("Back to now", "colour: green")

	// A date that the user types is converted with the UTC offset of that date, not today's. The test uses a winter
	// date and a summer date, so one of them always has a different offset than today.
	call(b, emulation.SetTimezoneOverride, emulation.SetTimezoneOverrideParams{TimezoneID: "Europe/Berlin"})
	// Unlike a click, Navigate waits until the page's JavaScript has run.
	b.do(chromedp.Navigate(b.base + "/console/keys"))
	for typed, want := range map[string]string{"2020-01-15 12:00": "2020-01-15T11:00:00Z", "2020-07-15": "2020-07-14T22:00:00Z"} {
		require.Equal(t, want, get(b, chromedp.Evaluate[string](
			`(e => (e.value = `+strconv.Quote(typed)+`, new FormData(e.form).get("at")))(document.querySelector("main [name=at]"))`)))
	}

	// The Live page shows changes as they happen, including kube-apiserver's lease renewals.
	b.click("Live", "/registry/secrets/shop/password")
	b.waitForText(markupName)
	k.change(t, in+"/configmaps/settings", `{"data":{"colour":"blue"}}`)
	// Look for the change in the first three rows, because lease renewals may push it down. An earlier change of
	// "settings" is also listed, but below those rows.
	b.do(chromedp.WaitVisible(chromedp.CSS(`#changes tbody tr:nth-child(-n+3) a[href*="settings"]`)))
	b.checkPage("live")
	b.click("Pause", "/registry/secrets/shop/password")
	b.do(chromedp.WaitVisible(chromedp.CSS(`#pause[aria-pressed=true]`)))

	// Without scripts, everything works except live updates.
	b.withoutJavaScript(func() {
		b.click("Live", "/registry/secrets/shop/password")
		b.click("Overview", "Last backup")
		b.click("What fills it", "Counted at")
		b.click("History", "secrets/shop/password")
		b.click("Keys", "configmaps/")
	})
	b.back("secrets/shop/password")
}
