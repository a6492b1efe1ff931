//go:build linux

package console

import (
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/chromedp/chromedp"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/testing/server"
	"github.com/pebbledash/pebbledash/pkg/testing/server/subprocess"
)

// TestMirror keeps pages open while the source dies and returns, and while the mirror hangs.
func TestMirror(t *testing.T) {
	chromium := findChromium(t)
	binary, err := server.Resolve(t.Context())
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, binary.Close()) })
	source := server.Run(t, server.Config{Binary: binary.Path})
	urls, err := server.FreeURLs(3)
	require.NoError(t, err)
	mirror, err := subprocess.Start("the mirror", exec.Command(binary.Path, "mirror", "--from="+source.Endpoint(), "--data-dir="+t.TempDir(),
		"--listen-client-urls="+urls[0], "--listen-peer-urls="+urls[1], "--listen-operators-urls="+urls[2]), filepath.Join(t.TempDir(), "log"))
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, mirror.Kill()) })
	wait(t, "the console", func() bool {
		_, err := server.Fetch(t.Context(), nil, urls[2]+"/console/")
		return err == nil
	})

	b := open(t, chromium, urls[2])
	await := func(selector string) { b.do(chromedp.WaitVisible(chromedp.CSS(selector))) }
	await("#banner p.good")
	b.checkPage("mirror")
	require.NoError(t, source.Kill())
	await("#banner p:not(.good)")
	await("#health p:not(.good)")
	b.checkPage("mirror-without-source")

	b.do(chromedp.Navigate(urls[2] + "/console/keys"))
	await("#banner p:not(.good)")
	require.NoError(t, source.Restart(t.Context()))
	await("#banner p.good")
	require.NoError(t, mirror.Signal(syscall.SIGSTOP))
	b.waitForText("This mirror does not answer.")
	await("#banner p.bad")
	require.NoError(t, mirror.Signal(syscall.SIGCONT))
	await("#banner p.good")
}
