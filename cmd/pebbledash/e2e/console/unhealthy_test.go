//go:build linux

package console

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/chromedp/chromedp"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/testing/certs"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// TestUnhealthyCluster checks the overview while the first member's certificate is about to expire, the second
// member's disk fills up, and the third member dies.
func TestUnhealthyCluster(t *testing.T) {
	chromium := findChromium(t)
	small := t.TempDir()
	if err := syscall.Mount("tmpfs", small, "tmpfs", 0, "size=512m"); err != nil {
		t.Skipf("cannot mount a small file system: %v", err)
	}
	t.Cleanup(func() { require.NoError(t, syscall.Unmount(small, syscall.MNT_DETACH)) })
	binary, err := server.Resolve(t.Context())
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, binary.Close()) })
	ca, err := certs.New(t.TempDir(), "ca")
	require.NoError(t, err)
	require.NoError(t, ca.Issue("server", "server", "127.0.0.1")) // valid for a day
	urls, err := server.FreeURLs(4)
	require.NoError(t, err)

	members := make([]*server.Server, 3)
	errs := make([]error, 3)
	var starting sync.WaitGroup
	for i, dir := range []string{t.TempDir(), small, t.TempDir()} {
		cfg := server.Config{
			Binary: binary.Path, Name: server.MemberName(i), PeerURL: urls[i], InitialCluster: server.InitialCluster(urls[:3]),
			DataDir: filepath.Join(dir, "data"), LogPath: filepath.Join(t.TempDir(), "log"),
		}
		if i == 0 {
			cfg.Args = []string{"--console", "--listen-operators-urls=" + urls[3], "--cert-file=" + ca.Path("server.crt"), "--key-file=" + ca.Path("server.key")}
		}
		starting.Go(func() { members[i], errs[i] = server.Start(t.Context(), cfg) })
	}
	starting.Wait()
	for _, m := range members {
		t.Cleanup(func() { server.End(t, m) })
	}
	require.Equal(t, make([]error, 3), errs)

	b := open(t, chromium, urls[3])
	b.waitForText("m1: The certificate for clients expires in 23 hours.")
	b.waitForText("--trusted-ca-file")
	b.waitForCell("m1", "certificate", ".bad", "-")
	// leave fills the small file system, leaving only the given number of bytes free. After each call, the page
	// must show the new warning without a reload.
	leave := func(name string, bytes int64) {
		var fs syscall.Statfs_t
		require.NoError(t, syscall.Statfs(small, &fs))
		f, err := os.Create(filepath.Join(small, name))
		require.NoError(t, err)
		defer f.Close()
		require.NoError(t, syscall.Fallocate(int(f.Fd()), 0, 0, int64(fs.Bavail)*fs.Bsize-bytes))
	}
	leave("first", 200<<20)
	b.waitForText("m2: The disk is filling up")
	b.waitForText("Enlarge the volume")
	b.waitForCell("m2", "disk", ".warn", "MiB")
	wait(t, "the log warns", func() bool { return strings.Contains(members[1].LogTail(), "is filling up") })
	leave("second", 20<<20)
	b.waitForText("m2: The disk is nearly full")
	require.NoError(t, members[2].Kill())
	b.waitForText("m3: The member is down")
	b.waitForText("not connected")
	b.do(chromedp.WaitVisible(chromedp.CSS(`[data-cell=disk] .bad`)))
	b.requireAbsent("All is well", "members are well")
	b.checkPage("sick")

	// The findings end with their causes.
	require.NoError(t, errors.Join(os.Remove(filepath.Join(small, "first")), os.Remove(filepath.Join(small, "second"))))
	b.waitForAbsence("m2: The disk is nearly full", "m2: The disk is filling up")

	require.NoError(t, members[1].Kill())
	b.waitForText("m1: No leader is known")
	b.do(chromedp.WaitReady(chromedp.CSS(`[data-plot="groups.core"] [data-cell=leader] .bad`)))
	b.checkPage("no-quorum")
}
