package console

import (
	"fmt"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"
	"github.com/stretchr/testify/require"
)

const deletionMark = `,"deletionTimestamp":"2026-12-01T14:05:00Z"`

// written returns an object that a field manager has written at the given minute.
func written(manager string, minute int, spec, status string) string {
	return fmt.Sprintf(`{"kind":"Thing","metadata":{"name":"x","managedFields":[{"manager":%q,"operation":"Update","time":"2026-12-01T14:%02d:00Z"}]},`+
		`"spec":{"a":%q},"status":{"a":%q}}`, manager, minute, spec, status)
}

// TestFirstSteps follows the README on an empty store, and types what the pages show.
func TestFirstSteps(t *testing.T) {
	chromium := findChromium(t)
	store, base := startConsole(t)
	b := open(t, chromium, base)
	b.visit("store", "The last count found no keys.")
	b.requireAbsent("time unknown")

	put(t, store, "greeting", "hello")
	b.click("History", "created: hello")
	b.waitForText("The commands cover only the keys that begin with /registry/.")
	b.checkPage("greeting")

	for i := range 1000 {
		put(t, store, "greeting", fmt.Sprint("hello ", i))
	}
	b.visit("object?key=greeting", "hello 999")
	copied := get(b, chromedp.Evaluate[string](`document.querySelector("dd small").textContent.replace("revision ", "")`))
	require.Equal(t, "1\u202f002", copied)
	put(t, store, "greeting", "goodbye")
	for _, page := range [][2]string{{"object?key=greeting", "goodbye"}, {"keys?prefix=", "greeting"}} {
		b.visit(page[0], page[1])
		b.fill("is not a time or a revision", "at", "soon")
		b.waitFor(`document.querySelector("main [name=at]").value === "soon"`)
		b.fill("This is the state at revision "+copied, "at", copied)
	}
	b.click("greeting", "hello 999")
}

// TestLargeDeletions deletes namespaces and a definition whose changes exceed the limits of a page.
func TestLargeDeletions(t *testing.T) {
	chromium := findChromium(t)
	store, base := startConsole(t)
	const definition = "/registry/apiextensions.k8s.io/customresourcedefinitions/widgets.example.com"
	owner := func(mark string) string { return `{"kind":"Owner","metadata":{"name":"x"` + mark + `}}` }
	large := numbered("/registry/configmaps/large/", 42)
	many := numbered("/registry/configmaps/many/", 600)
	widgets := numbered("/registry/example.com/widgets/other/", 3)
	putAll(t, store, []string{"/registry/namespaces/large", "/registry/namespaces/many", definition}, owner(""))
	putAll(t, store, append(widgets, many...), written("helm", 0, "", ""))
	for _, key := range large {
		put(t, store, key, written("helm", 0, strings.Repeat("x", 200_000), ""))
	}
	const from = 45
	put(t, store, "/registry/namespaces/large", owner(deletionMark))
	remove(t, store, large[:8]...)
	// These changes of somebody else fill a page in the middle of the deletion.
	putAll(t, store, numbered("/registry/secrets/other/a", 300), written("helm", 0, "", ""))
	remove(t, store, large[8:20]...)
	putAll(t, store, numbered("/registry/secrets/other/b", 300), written("helm", 0, "", ""))
	remove(t, store, append(large[20:], "/registry/namespaces/large")...)
	put(t, store, "/registry/namespaces/many", owner(deletionMark))
	remove(t, store, append(many, "/registry/namespaces/many")...)
	put(t, store, definition, owner(deletionMark))
	remove(t, store, widgets[:2]...)

	b := open(t, chromium, base)
	check := func() {
		b.visit(fmt.Sprint("changed?from=", from), "deleted, with 600 objects")
		require.Contains(t, b.text(), "\tdeleted, with 42 objects")
		b.waitForText("being deleted, with 2 objects")
		b.click("Older changes", "secrets/other/a0")
		require.Contains(t, b.text(), "\tdeleted, with 42 objects")
		require.NotContains(t, b.text(), "configmaps/")
		b.visit(fmt.Sprint("changed?of=large&from=", from), "pebbledash history apply -n large --at=45")
		require.Contains(t, b.text(), "\tdeleted, with 42 objects")
		b.requireAbsent("Older changes")
		// The deletion had not ended at this moment.
		b.visit(fmt.Sprintf("changed?of=large&from=%d&to=%d", from, from+9), "being deleted, with 8 objects")
	}
	check()
	post(t, store, "kv/compaction", `{"revision":690,"physical":true}`)
	check()
	b.checkPage("large-deletion")
}

// TestPeopleAndControllers looks for a person's change among more changes of a controller than a page has rows.
func TestPeopleAndControllers(t *testing.T) {
	chromium := findChromium(t)
	store, base := startConsole(t)
	const web = "/registry/deployments/shop/web"
	put(t, store, web, written("kubectl-edit", 0, "old", ""))
	put(t, store, web, written("kubectl-edit", 1, "new", ""))
	put(t, store, web, written("kubectl-edit", 2, "new", "by hand"))
	for i := range 3 {
		put(t, store, web, written("kube-controller-manager", 3+i, "new", fmt.Sprint(i)))
	}
	putAll(t, store, numbered("/registry/pods/shop/web-", 600), written("kube-controller-manager", 6, "", ""))
	put(t, store, "/registry/configmaps/shop/state", written(markupName, 7, "", ""))

	b := open(t, chromium, base)
	b.click("History", "spec.a: old → new")
	b.waitForText("601 changes of controllers are left out")
	b.waitForText("4 status changes are left out")
	b.requireAbsent("pods/shop/")
	b.checkPage("controllers")
	b.click(markupName+" 1", "configmaps/shop/state")
	b.requireAbsent("status changes are left out")
	b.fill("1 status changes are left out", "by", "kubectl-edit")
	b.fill("No change names nobody.", "by", "nobody")
	b.visit("changed?controllers=yes", "configmaps/shop/state")
	b.click("Older changes", "pods/shop/web-0")
}

// TestUserWithOnePrefix clicks through the pages as a user who may read only config maps.
func TestUserWithOnePrefix(t *testing.T) {
	chromium := findChromium(t)
	store, base := startConsole(t)
	const own = "/registry/configmaps/"
	addUsers(t, store, "app", own)
	put(t, store, own+"shop/settings", written("helm", 0, "", ""))
	put(t, store, "/registry/secrets/neighbour/s", strings.Repeat("x", 100_000))
	post(t, store, "auth/enable", `{}`)

	b := openProxy(t, chromium, "Last backup", base, "--user=app:p")
	b.click("What fills it", "Counted at")
	b.click("configmaps", "100% of your part of the store")
	for _, page := range []struct{ name, field, seen string }{{"Keys", "prefix", "shop/"}, {"History", "of", "created"}, {"Live", "of", own + "shop/settings"}} {
		b.click(page.name, page.seen)
		b.waitFor(fmt.Sprintf(`document.querySelector("main [name=%s]")?.value === %q && document.readyState === "complete"`, page.field, own))
		b.fill("no permission to read", page.field, "/registry/")
		b.requireAbsent("neighbour")
		b.discardErrors("403")
		b.checkPage("one-prefix-" + page.name)
		b.do(chromedp.Click(chromedp.CSS(".facets a")))
		b.waitForText(page.seen)
	}
}
