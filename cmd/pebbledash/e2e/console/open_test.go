package console

import (
	"encoding/json"
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// TestOpenOverview changes the cluster below an overview that is never reloaded.
func TestOpenOverview(t *testing.T) {
	chromium := findChromium(t)
	flags, base := consoleFlags(t)
	members := server.PrepareCluster(t, server.Config{Binary: server.PebbledashOnly(t).Path, Args: []string{"--quota-backend-bytes=1048576"}}, 3)
	members[0].AddArgs(flags...)
	require.NoError(t, members.Start(t.Context()))
	store := members[0].Endpoint()

	b := open(t, chromium, base)
	b.waitForText("never compacted")
	// An update must keep the elements that have not changed, and the focus.
	get(b, chromedp.Evaluate[bool](`(window.focused = document.querySelector("main [tabindex]"), focused.focus(), true)`))
	put(t, store, "large", strings.Repeat("x", 530_000))
	post(t, store, "kv/compaction", `{"revision":2}`)
	b.waitForText("50% of 1.0 MiB")
	b.waitFor(`document.querySelector("meter").value >= 50`)
	b.waitForText("compacted to 2")

	require.NoError(t, members[2].Kill())
	b.waitForCell("m3", "condition", ".warn", "not connected")
	require.NoError(t, os.RemoveAll(members[2].DataDir()))
	require.NoError(t, members[2].Restart(t.Context()))
	var list struct {
		Members []struct {
			ID uint64 `json:"ID,string"`
		}
	}
	require.NoError(t, json.Unmarshal([]byte(post(t, store, "cluster/member/list", `{}`)), &list))
	for _, m := range list.Members {
		b.waitForText(fmt.Sprintf("%x", m.ID))
	}
	b.waitForCell("m3", "disk", "span", "%")
	b.waitFor(`document.querySelectorAll("[aria-labelledby=members] tbody tr").length === 3`)
	b.waitFor(`document.activeElement === focused`)
	b.checkPage("repaired")

	require.NoError(t, members[0].Kill())
	b.waitForText("This member does not answer.")
	require.NoError(t, members[0].Restart(t.Context()))
	b.waitForAbsence("This member does not answer.")

	addUsers(t, store, "app", "/app/")
	post(t, store, "auth/enable", `{}`)
	b.waitForText("This member does not accept your login.")
	b.waitForText("Load the page again to log in.")
	b.discardErrors("Failed to load resource")
	b.checkPage("logged-out")

	// With a password the updates work again.
	b.do(chromedp.Navigate(strings.Replace(base, "//", "//app:p@", 1) + "/console/"))
	b.waitFor(`document.querySelector("[data-plot=revision] path[d]")`)
}

// TestOpenLivePage checks that new rows are those that a reload shows, and that the page says when it gets none.
func TestOpenLivePage(t *testing.T) {
	chromium := findChromium(t)
	store, base := startConsole(t)
	b := open(t, chromium, base)
	b.visit("live", "Nothing has changed")
	put(t, store, "greeting", "hello")
	put(t, store, scriptPayload, "hello")
	remove(t, store, "greeting")
	b.waitForText("deleted")
	b.waitForAbsence("Nothing has changed")
	const rows = `[...document.getElementById("changes").rows].map((row) => row.innerHTML.replace(/<time.*time>/, "")).join("\n")`
	updated := get(b, chromedp.Evaluate[string](rows))
	b.visit("live", scriptPayload)
	require.Equal(t, updated, get(b, chromedp.Evaluate[string](rows)))

	addUsers(t, store, "app", "/app/")
	post(t, store, "auth/enable", `{}`)
	b.waitForText("Updates have stopped. This member does not accept your login.")
}
