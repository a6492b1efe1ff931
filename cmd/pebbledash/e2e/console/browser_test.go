package console

import (
	"context"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/chromedp/cdproto/accessibility"
	"github.com/chromedp/cdproto/cdp"
	"github.com/chromedp/cdproto/emulation"
	"github.com/chromedp/cdproto/log"
	"github.com/chromedp/cdproto/network"
	"github.com/chromedp/cdproto/runtime"
	"github.com/chromedp/chromedp"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/clock"
)

var pictures = flag.String("pictures", "", "take pictures of all pages into this folder")

// Browser window sizes, in pixels.
const (
	desktopWidth = 1400
	phoneWidth   = 390
	height       = 900
)

// testTimeout is how long a page may take to show something. It normally takes less than a tenth of that.
const testTimeout = 30 * time.Second

// browser is a window of Chromium. Any error in it fails the test.
type browser struct {
	t    *testing.T
	ctx  context.Context
	base string
	// axe is the script of axe-core.
	axe string

	mu         sync.Mutex
	pageErrors []string
}

func findChromium(t *testing.T) string {
	t.Helper()
	path, err := exec.LookPath("chromium")
	if err != nil {
		t.Skip("there is no chromium: cmd/pebbledash/e2e/console/install.sh")
	}
	return path
}

// open starts a browser and loads the console's overview.
func open(t *testing.T, chromium, base string) *browser {
	t.Helper()
	options := append(chromedp.DefaultExecAllocatorOptions[:], chromedp.ExecPath(chromium), chromedp.UserDataDir(t.TempDir()),
		chromedp.DisableGPU, chromedp.Flag("disable-quic", true), chromedp.Flag("disable-component-update", true))
	if os.Geteuid() == 0 {
		options = append(options, chromedp.NoSandbox) // As root, Chromium does not start without this.
	}
	allocator, cancel := chromedp.NewExecAllocator(t.Context(), options...)
	t.Cleanup(cancel)
	ctx, cancel := chromedp.NewContext(allocator)
	t.Cleanup(cancel)
	axe, err := os.ReadFile(findCached(t, "axe-core-*.js", "cmd/pebbledash/e2e/console/install.sh"))
	require.NoError(t, err)
	b := &browser{t: t, ctx: ctx, base: base, axe: string(axe)}
	require.NoError(t, chromedp.Listen(ctx, func(event any) {
		switch e := event.(type) {
		case *runtime.EventExceptionThrown:
			b.recordError("a script failed: " + e.ExceptionDetails.Text)
		case *log.EventEntryAdded:
			b.recordError("the browser complains: " + e.Entry.Text + " " + e.Entry.URL)
		case *network.EventRequestWillBeSent:
			if !strings.HasPrefix(e.Request.URL, base) {
				b.recordError("a page asks for " + e.Request.URL)
			}
		}
	}))
	call(b, runtime.Enable, cdp.Empty{})
	call(b, network.Enable, network.EnableParams{})
	call(b, log.Enable, cdp.Empty{})
	b.do(chromedp.EmulateViewport(desktopWidth, height), chromedp.Navigate(base+"/console/"))
	return b
}

func (b *browser) recordError(pageError string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.pageErrors = append(b.pageErrors, pageError)
}

// discardErrors discards the recorded errors that contain the given substring.
func (b *browser) discardErrors(text string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.pageErrors = slices.DeleteFunc(b.pageErrors, func(pageError string) bool { return strings.Contains(pageError, text) })
}

func (b *browser) do(actions ...chromedp.Action[chromedp.Void]) {
	b.t.Helper()
	get(b, chromedp.Steps(actions...))
}

// get runs an action and returns its result.
func get[T any](b *browser, action chromedp.Action[T]) T {
	b.t.Helper()
	ctx, cancel := context.WithTimeout(b.ctx, testTimeout)
	defer cancel()
	result, err := chromedp.Run(ctx, action)
	if err != nil {
		text, _ := chromedp.Run(b.ctx, chromedp.Evaluate[string](`location.href + "\n" + document.body.innerText`))
		b.t.Fatalf("%v; the page shows:\n%s", err, text)
	}
	return result
}

// call sends a command of the Chrome DevTools Protocol.
func call[P, R any](b *browser, command cdp.Command[P, R], params P) R {
	b.t.Helper()
	return get(b, func(ctx context.Context, t *chromedp.Target) (R, error) { return cdp.Call(ctx, t, command, params) })
}

// quoted returns text as an XPath expression. XPath strings have no escapes, so it uses concat.
func quoted(text string) string {
	return `concat("", "` + strings.ReplaceAll(text, `"`, `", '"', "`) + `")`
}

// click clicks the link or button with the given label. It then waits until the page shows the second argument.
func (b *browser) click(text, seen string) {
	b.t.Helper()
	b.do(chromedp.Click(`(//a[not(ancestor::details[not(@open)])]|//button|//summary)[normalize-space()=`+quoted(text)+`]`, chromedp.NodeVisible))
	b.waitForText(seen)
}

// back navigates back, and waits for the expected text. It must be a test's last step: chromedp cannot find elements on
// the restored page.
func (b *browser) back(seen string) {
	b.t.Helper()
	get(b, chromedp.Evaluate[bool](`(history.back(), true)`))
	wait(b.t, "the page before is back", func() bool {
		return strings.Contains(get(b, chromedp.Evaluate[string](`document.querySelector("main").innerText`)), seen)
	})
}

func (b *browser) waitForText(text string) {
	b.t.Helper()
	b.do(chromedp.WaitVisible(`//main//*[not(ancestor::*[local-name()="svg"])][text()[contains(normalize-space(.), ` + quoted(text) + `)]]`))
}

// text returns the visible text of the page's content.
func (b *browser) text() string {
	b.t.Helper()
	return get(b, chromedp.Evaluate[string](`document.querySelector("main").innerText`))
}

// waitFor waits until a JavaScript expression is true.
func (b *browser) waitFor(expression string) {
	b.t.Helper()
	ctx, cancel := context.WithTimeout(b.ctx, testTimeout)
	defer cancel()
	for !get(b, chromedp.Evaluate[bool]("Boolean("+expression+")")) {
		if clock.Sleep(ctx, clock.Real{}, 100*time.Millisecond) != nil {
			b.t.Fatalf("%s is false; the page shows:\n%s", expression, b.text())
		}
	}
}

func (b *browser) waitForAbsence(texts ...string) {
	b.t.Helper()
	for _, text := range texts {
		b.waitFor(fmt.Sprintf(`!document.querySelector("main").textContent.includes(%q)`, text))
	}
}

// waitForCell waits until a cell in the table of members matches a selector, and contains a text.
func (b *browser) waitForCell(member, column, selector, text string) {
	b.t.Helper()
	b.waitFor(fmt.Sprintf(`[...document.querySelectorAll("[aria-labelledby=members] tbody tr")].some((row) =>
		row.cells[0].firstChild.textContent === %q && row.querySelector(%q)?.textContent.includes(%q))`, member, "[data-cell="+column+"] "+selector, text))
}

// waitForUpdates waits until the open overview has been updated n more times.
func (b *browser) waitForUpdates(n int) {
	b.t.Helper()
	const points = `document.querySelector("[data-plot=revision] path").getAttribute("d")?.split("L").length ?? 0`
	b.waitFor(fmt.Sprintf("(%s) >= %d", points, min(get(b, chromedp.Evaluate[int](points))+n, 60)))
}

// visit loads a page of the console, and waits for a text.
func (b *browser) visit(page, seen string) {
	b.t.Helper()
	b.do(chromedp.Navigate(b.base + "/console/" + page))
	b.waitForText(seen)
}

func (b *browser) requireAbsent(texts ...string) {
	b.t.Helper()
	all := get(b, chromedp.Evaluate[string](`document.documentElement.outerHTML`))
	for _, text := range texts {
		require.NotContains(b.t, all, text)
	}
}

// fill fills in a form from pairs of field names and values, and submits it. It then waits until the page shows the
// first argument.
func (b *browser) fill(seen string, fields ...string) {
	b.t.Helper()
	for i := 0; i < len(fields); i += 2 {
		field := `main form input[name="` + fields[i] + `"]:not([type=hidden])`
		b.do(chromedp.SetValue(chromedp.CSS(field), fields[i+1]))
		if i+2 >= len(fields) {
			b.do(chromedp.Submit(chromedp.CSS(field)))
		}
	}
	b.waitForText(seen)
}

// checkPage runs the checks that apply to every page. With -pictures it also takes screenshots.
func (b *browser) checkPage(name string) {
	b.t.Helper()
	require.Contains(b.t, get(b, chromedp.Title()), " · Pebbledash", name)
	nodes := call(b, accessibility.GetFullAXTree, accessibility.GetFullAXTreeParams{}).Nodes
	for _, n := range nodes {
		if n.Ignored || n.Role == nil || string(n.Role.Value) == `"RootWebArea"` {
			continue
		}
		for _, p := range n.Properties {
			if p.Name == accessibility.PropertyNameFocusable && string(p.Value.Value) == "true" && (n.Name == nil || string(n.Name.Value) == `""`) {
				b.t.Errorf("%s: a %s that the keyboard reaches has no name for screen readers", name, n.Role.Value)
			}
		}
	}
	b.mu.Lock()
	require.Empty(b.t, b.pageErrors, name)
	b.mu.Unlock()
	for _, scheme := range []string{"light", "dark"} {
		b.setColorScheme(scheme)
		b.checkAccessibility(name + ", " + scheme)
	}
	// The page must fit a narrow window without horizontal scrolling.
	b.do(chromedp.EmulateViewport(phoneWidth, height))
	require.Zero(b.t, get(b, chromedp.Evaluate[int](`document.documentElement.scrollWidth - document.documentElement.clientWidth`)), name)
	require.Zero(b.t, get(b, chromedp.Evaluate[int](`[...document.querySelectorAll(".diff td")].filter((e) => e.getBoundingClientRect().right > innerWidth).length`)), name)
	b.do(chromedp.EmulateViewport(desktopWidth, height))
	if *pictures == "" {
		return
	}
	require.NoError(b.t, os.MkdirAll(*pictures, 0o755))
	for _, scheme := range []string{"light", "dark"} {
		b.setColorScheme(scheme)
		for _, width := range []int64{desktopWidth, phoneWidth} {
			b.do(chromedp.EmulateViewport(width, height))
			picture := get(b, chromedp.CaptureScreenshot())
			require.NoError(b.t, os.WriteFile(filepath.Join(*pictures, fmt.Sprintf("%s-%s-%d.png", name, scheme, width)), picture, 0o644))
		}
	}
	call(b, emulation.SetEmulatedMedia, emulation.SetEmulatedMediaParams{})
	b.do(chromedp.EmulateViewport(desktopWidth, height))
}

// setColorScheme sets the browser's preferred colour scheme: dark or light.
func (b *browser) setColorScheme(scheme string) {
	b.t.Helper()
	call(b, emulation.SetEmulatedMedia, emulation.SetEmulatedMediaParams{
		Features: []*emulation.MediaFeature{{Name: "prefers-color-scheme", Value: scheme}},
	})
}

// checkAccessibility runs axe-core, which finds accessibility problems that affect screen readers, keyboards and low
// vision.
func (b *browser) checkAccessibility(name string) {
	b.t.Helper()
	yes := true
	answer := call(b, runtime.Evaluate, runtime.EvaluateParams{
		Expression: b.axe + `;axe.run(document, {resultTypes: ["violations"]}).then((r) =>
			r.violations.flatMap((v) => v.nodes.map((n) => v.id + ": " + n.failureSummary + " " + n.html)).join("\n"))`,
		AwaitPromise: &yes, ReturnByValue: &yes,
	})
	require.Nil(b.t, answer.ExceptionDetails, name)
	if text := string(answer.Result.Value); text != `""` {
		b.t.Errorf("%s: %s", name, text)
	}
}

// withoutJavaScript disables JavaScript while fn runs.
func (b *browser) withoutJavaScript(fn func()) {
	b.t.Helper()
	call(b, emulation.SetScriptExecutionDisabled, emulation.SetScriptExecutionDisabledParams{Value: true})
	fn()
	call(b, emulation.SetScriptExecutionDisabled, emulation.SetScriptExecutionDisabledParams{})
}
