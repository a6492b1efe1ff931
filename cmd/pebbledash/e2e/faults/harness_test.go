//go:build linux

package faults

import (
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/clock"
)

// TestNetwork checks that cutting a link drops packets in one direction only, even on open connections. The dropped
// data must arrive after the link is repaired.
func TestNetwork(t *testing.T) {
	skipUnlessNamespaces(t)
	n := newNetwork(t, 2)
	listen := func(node int) net.Listener {
		t.Helper()
		var l net.Listener
		inNamespace(t, n.namespace(node), func() (err error) {
			l, err = net.Listen("tcp", net.JoinHostPort(n.address(node), "9000"))
			return err
		})
		t.Cleanup(func() { _ = l.Close() })
		return l
	}
	l := listen(2)
	var here net.Conn
	inNamespace(t, n.namespace(1), func() (err error) {
		here, err = net.Dial("tcp", l.Addr().String())
		return err
	})
	there, err := l.Accept()
	require.NoError(t, err)
	// say sends text, and reports whether it arrives within timeout. Use a short timeout only if the test expects
	// the text not to arrive.
	say := func(from, to net.Conn, text string, timeout time.Duration) bool {
		_, err := from.Write([]byte(text))
		require.NoError(t, err)
		require.NoError(t, to.SetReadDeadline(clock.Real{}.Now().Add(timeout)))
		heard := make([]byte, len(text))
		_, err = io.ReadFull(to, heard)
		return err == nil && string(heard) == text
	}
	require.True(t, say(here, there, "hello", waitTimeout))
	require.True(t, say(there, here, "hello", waitTimeout))

	require.NoError(t, n.cut(2, 1))
	require.True(t, say(here, there, "still here", waitTimeout))
	require.False(t, say(there, here, "nobody hears this", briefDuration))
	require.NoError(t, n.restoreLink(2, 1))
	require.NoError(t, here.SetReadDeadline(clock.Real{}.Now().Add(waitTimeout)))
	heard := make([]byte, len("nobody hears this"))
	_, err = io.ReadFull(here, heard)
	require.NoError(t, err)
	require.Equal(t, "nobody hears this", string(heard))

	require.NoError(t, n.split(2))
	require.False(t, say(here, there, "lost", briefDuration))
	// The clients can still connect after a split.
	conn, err := net.DialTimeout("tcp", l.Addr().String(), waitTimeout)
	require.NoError(t, err)
	require.NoError(t, conn.Close())
	require.NoError(t, n.isolate(2))
	_, err = net.DialTimeout("tcp", l.Addr().String(), 300*time.Millisecond)
	require.Error(t, err)
	require.NoError(t, n.heal())

	require.NoError(t, n.resetConnections(1))
	_, err = here.Write([]byte("nobody hears this"))
	require.Error(t, err, "the kernel does not break connections: it needs CONFIG_INET_DIAG_DESTROY")
}

// TestDisk checks that a disk can be frozen, filled and slowed down, and that it recovers each time.
func TestDisk(t *testing.T) {
	skipUnlessNamespaces(t)
	n := newNetwork(t, 0)
	d, err := newDisk(n.scratch(), "test")
	require.NoError(t, err)
	clk := clock.Real{}
	f, err := os.Create(filepath.Join(d.folder, "file"))
	require.NoError(t, err)
	sync := func() time.Duration {
		began := clk.Now()
		_, err := f.WriteAt([]byte(began.String()), 0)
		require.NoError(t, err)
		require.NoError(t, f.Sync())
		return clk.Since(began)
	}
	for range 10 {
		sync()
	}

	require.NoError(t, d.freeze())
	done := make(chan time.Duration, 1)
	go func() { done <- sync() }()
	<-clk.After(briefDuration)
	blocked := len(done) == 0
	require.NoError(t, d.thaw())
	<-done
	require.True(t, blocked, "a write to a frozen disk did not block")

	require.NoError(t, d.fill())
	g, err := os.Create(filepath.Join(d.folder, "other"))
	if err == nil {
		_, err = g.Write(make([]byte, 1<<20))
		require.NoError(t, g.Close())
	}
	require.ErrorContains(t, err, "no space left")
	require.NoError(t, d.empty())
	require.NoError(t, os.WriteFile(g.Name(), make([]byte, 1<<20), 0o600))

	if canThrottle() {
		require.NoError(t, d.throttle(slowWrites))
		var sum time.Duration
		for range 20 {
			sum += sync()
		}
		require.NoError(t, d.throttle(0))
		require.Greater(t, sum, 20*time.Second/slowWrites/2)
	} else {
		t.Logf("%s does not exist: slow disks will be simulated by freezing and thawing", throttleFile)
	}
	require.NoError(t, f.Close())
}

// TestClear checks that clear removes the processes, disks and namespaces that a killed test run has left behind.
func TestClear(t *testing.T) {
	skipUnlessNamespaces(t)
	n := newNetwork(t, 1)
	d, err := newDisk(n.scratch(), "test")
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(filepath.Join(d.folder, "file"), []byte("x"), 0o600))
	cmd := exec.Command("nsenter", "--net=/run/netns/"+n.namespace(1), "--",
		"sh", "-c", fmt.Sprintf("echo; while :; do echo x > %s/file; sleep 0.05; done", d.folder))
	stdout, err := cmd.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	_, err = io.ReadFull(stdout, make([]byte, 1)) // The shell is in the namespace once it has printed.
	require.NoError(t, err)
	require.NoError(t, d.freeze())
	require.NoError(t, n.clear())
	require.Error(t, cmd.Wait())
	mounts, err := os.ReadFile("/proc/self/mounts")
	require.NoError(t, err)
	require.NotContains(t, string(mounts), n.scratch())
	out, err := exec.Command("ip", "netns", "list").Output()
	require.NoError(t, err)
	for _, line := range strings.Split(string(out), "\n") {
		require.False(t, strings.HasPrefix(line, n.name("m")), line)
	}
}
