package nodes

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

const (
	checkout = "../../../.."
	script   = "testdata/nodes.sh"
	// hangTimeout bounds every command and every wait.
	hangTimeout = 6 * time.Minute
)

// A lab is a set of nodes, numbered from 1.
type lab struct {
	t     *testing.T
	dir   string
	env   []string
	size  int
	began time.Time
	// version is that of Kubernetes' programs. A cluster begins with the same programs under the tag fromVersion.
	version, fromVersion string
}

func newLab(t *testing.T, size int) *lab {
	t.Helper()
	programs := os.Getenv("PEBBLEDASH_NODES")
	if programs == "" {
		t.Skip("run make test-nodes")
	}
	src, err := filepath.Abs(checkout)
	require.NoError(t, err)
	images, err := filepath.Glob(src + "/dist/*-linux-" + runtime.GOARCH + ".*.tar")
	require.NoError(t, err)
	require.Len(t, images, 2, "run make dist")
	out, err := exec.CommandContext(t.Context(), programs+"/kubeadm", "version", "-o", "short").Output()
	require.NoError(t, err)
	version := regexp.MustCompile(`^(v\d+\.\d+\.)\d+`).FindStringSubmatch(string(out))
	l := &lab{t: t, dir: t.TempDir(), size: size, began: clock.Real{}.Now(), version: version[0], fromVersion: version[1] + "0"}
	l.env = append(os.Environ(), "LAB="+l.dir, "SRC="+src, "KUBE_BIN="+programs, "ETCD="+server.Peer(t, "etcd").Path,
		"IMAGES="+strings.Join(images, "\n"), "VERSION="+l.version, "FROM_VERSION="+l.fromVersion)
	l.startNetwork()
	for n := 1; n <= size; n++ {
		l.must(l.script("up", fmt.Sprint(n)))
	}
	t.Cleanup(l.reportFailure)
	return l
}

// startNetwork starts the process that owns the lab. It has its own session, so that it cleans up after Ctrl-C too.
func (l *lab) startNetwork() {
	owner := exec.Command(script, "network")
	owner.Env = l.env
	owner.Stderr = os.Stderr
	owner.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	in, err := owner.StdinPipe()
	require.NoError(l.t, err)
	out, err := owner.StdoutPipe()
	require.NoError(l.t, err)
	require.NoError(l.t, owner.Start())
	l.t.Cleanup(func() {
		cgroups, _ := os.ReadFile(l.dir + "/cgroups") // A failed start has none.
		require.NoError(l.t, in.Close())
		require.NoError(l.t, owner.Wait())
		// A cgroup that is gone has no processes.
		for line := range strings.Lines(string(cgroups)) {
			require.NoDirExists(l.t, strings.Fields(line)[1])
		}
	})
	require.True(l.t, bufio.NewScanner(out).Scan(), "cannot make the nodes' network")
}

func (l *lab) reportFailure() {
	if !l.t.Failed() {
		return
	}
	for n := 1; n <= l.size; n++ {
		out, err := l.try(n, `kubectl get pods -A --request-timeout=5s || true
			tail -n 12 /var/log/kubelet.log /var/log/pods/*_{etcd,pebbledash}-*/*/*.log | cut -c-500`)
		l.t.Logf("node %d:\n%s%v", n, out, err)
	}
	if os.Getenv("PEBBLEDASH_NODES_KEEP") != "" {
		l.t.Logf("enter with LAB=%s %s on 1 bash; end with kill %d", l.dir, script, os.Getpid())
		select {}
	}
}

// step logs what the test does next.
func (l *lab) step(format string, args ...any) {
	l.t.Helper()
	l.t.Logf("%4.0f s: %s", time.Since(l.began).Seconds(), fmt.Sprintf(format, args...))
}

func (l *lab) script(args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), hangTimeout)
	defer cancel()
	var stderr bytes.Buffer
	cmd := exec.CommandContext(ctx, script, args...)
	cmd.Env = l.env
	cmd.Stderr = &stderr
	cmd.WaitDelay = time.Second
	out, err := cmd.Output()
	if err != nil {
		err = fmt.Errorf("%s: %w\n%s", args, err, &stderr)
	}
	return strings.TrimSpace(string(out)), err
}

func (l *lab) must(out string, err error) string {
	l.t.Helper()
	require.NoError(l.t, err, out)
	return out
}

// try runs shell commands on a node, in the checkout.
func (l *lab) try(node int, commands string) (string, error) {
	return l.script("on", fmt.Sprint(node), "bash", "-euo", "pipefail", "-c", "cd /src\n"+commands)
}

func (l *lab) on(node int, commands string) string {
	l.t.Helper()
	return l.must(l.try(node, commands))
}

func (l *lab) onAll(commands string) (outputs []string) {
	l.t.Helper()
	for n := 1; n <= l.size; n++ {
		outputs = append(outputs, l.on(n, commands))
	}
	return outputs
}

// until returns commands that repeat the given one until it succeeds.
func until(command string) string { return "until " + command + "; do sleep 1; done\n" }

// path returns the path of a node's file on this machine.
func (l *lab) path(node int, file string) string { return fmt.Sprint(l.dir, "/n", node, file) }

// dial connects from inside the nodes' network, and resolves names there.
func (l *lab) dial(ctx context.Context, network, address string) (conn net.Conn, err error) {
	host, port, _ := net.SplitHostPort(address)
	if net.ParseIP(host) == nil {
		dns := net.Resolver{PreferGo: true, Dial: func(ctx context.Context, network, _ string) (net.Conn, error) {
			return l.dial(ctx, network, "10.41.0.1:53")
		}}
		addresses, err := dns.LookupHost(ctx, host+".cluster.local.")
		if err != nil {
			return nil, err
		}
		host = addresses[0]
	}
	pid, err := os.ReadFile(l.dir + "/switch.pid")
	if err != nil {
		return nil, err
	}
	namespace, err := os.Open(fmt.Sprintf("/proc/%s/ns/net", bytes.TrimSpace(pid)))
	if err != nil {
		return nil, err
	}
	defer namespace.Close()
	done := make(chan struct{})
	go func() {
		defer close(done)
		runtime.LockOSThread() // The thread ends with the goroutine.
		if err = unix.Setns(int(namespace.Fd()), unix.CLONE_NEWNET); err == nil {
			conn, err = (&net.Dialer{Timeout: 2 * time.Second}).DialContext(ctx, network, net.JoinHostPort(host, port))
		}
	}()
	<-done
	return conn, err
}

// blocks returns the fenced blocks below a heading of a page.
func (l *lab) blocks(page, heading string) (blocks []string) {
	l.t.Helper()
	text, err := os.ReadFile(filepath.Join(checkout, page))
	require.NoError(l.t, err)
	_, section, _ := strings.Cut(string(text), "# "+heading+"\n")
	section, _, _ = strings.Cut(section, "\n##")
	for _, match := range regexp.MustCompile("(?ms)^```\\w+\n(.*?)^```$").FindAllStringSubmatch(section, -1) {
		blocks = append(blocks, match[1])
	}
	require.NotEmpty(l.t, blocks, "%s has no commands below %q", page, heading)
	return blocks
}
