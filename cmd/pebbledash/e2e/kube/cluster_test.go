//go:build linux

package kube

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pebbledash/pebbledash/pkg/testing/controlplane"
)

// The control plane's address and timing. The store's addresses are in store_test.go. The test has its own network
// namespace, so the ports can be fixed.
const (
	apiURL = "https://127.0.0.1:6443"

	// eventTTL is kube-apiserver's --event-ttl.
	eventTTL = 10 * time.Second
	// compactionInterval is kube-apiserver's --etcd-compaction-interval. kube-apiserver compacts revisions that are one
	// to two intervals old, so a paged list must finish within one interval.
	compactionInterval = 20 * time.Second
	// stepTimeout is the timeout for steps that take a second on an idle machine.
	stepTimeout = 90 * time.Second
)

// nodeNames are IP addresses, because a kubelet without a default route takes its address from its name.
var nodeNames = []string{"192.0.2.11", "192.0.2.12"}

// cluster is a Kubernetes control plane together with its store.
type cluster struct {
	t      *testing.T // the whole session's test; processes live until it ends
	layout layout
	dir    string // logs, keys and data of this run
	bin    binaries
	api    *api

	creds       *credentials
	kubeconfig  string // path of the administrator's kubeconfig
	viewerToken string // the token of a user who initially has no permissions

	store          []*storeMember
	apiserver      *process
	otherProcesses []*process // controllers, scheduler, nodes

	report *report

	// firstPage is the metadata of testPaging's first page.
	firstPage metadata
	// outages lists the parts of kube-apiserver's log that were written during an outage of the store.
	outages []span
	// finalLogSize is the size of kube-apiserver's log just before the shutdown.
	finalLogSize int64
}

// startCluster starts everything and waits until the nodes are ready.
func startCluster(t *testing.T, l layout, dir string, b binaries, r *report) *cluster {
	t.Helper()
	c := &cluster{t: t, layout: l, dir: dir, bin: b, creds: newCredentials(t, dir), report: r}
	t.Cleanup(func() { c.logUnknownWarnings(t) })
	admin := c.creds.addUser(t, "admin", "system:masters")
	controllers := c.creds.addUser(t, "system:kube-controller-manager")
	scheduler := c.creds.addUser(t, "system:kube-scheduler")
	var kubelets []string
	for _, node := range c.bin.nodes() {
		kubelets = append(kubelets, c.creds.addUser(t, "system:node:"+node, "system:nodes"))
	}
	store := c.creds.addUser(t, storeUser)
	c.viewerToken = c.creds.addUser(t, viewer)
	c.creds.writeTokens(t)
	c.kubeconfig = c.creds.kubeconfig(t, "admin", apiURL, admin)
	c.api = newAPI(apiURL, admin, c.creds.ca)

	c.makeStore()
	if !targetIsEtcd() && !l.beginsWithEtcd {
		c.serveOperators(t, store)
	}
	r.addDuration("store: start to ready", c.startStore(t, c.store...))

	began := now()
	c.apiserver = startProcess(t, dir, "kube-apiserver", b.apiserver, c.apiserverArgs()...)
	c.waitReady(t, stepTimeout)
	r.addDuration("kube-apiserver: start to ready", now().Sub(began))

	// The controller manager and the scheduler must keep their leases through an outage of the store.
	election := []string{"--leader-elect-lease-duration=60s", "--leader-elect-renew-deadline=45s"}
	if l.beginsWithEtcd && !l.outlastsPause {
		election = nil
	}
	managerFlags := append(controlplane.ControllerManagerFlags(c.creds.files, c.creds.kubeconfig(t, "controllers", apiURL, controllers)),
		"--horizontal-pod-autoscaler-sync-period=1s", "--pvclaimbinder-sync-period=1s")
	schedulerFlags := controlplane.SchedulerFlags(c.creds.kubeconfig(t, "scheduler", apiURL, scheduler))
	c.otherProcesses = append(c.otherProcesses,
		startProcess(t, dir, "kube-controller-manager", b.controllers, append(managerFlags, election...)...),
		startProcess(t, dir, "kube-scheduler", b.scheduler, append(schedulerFlags, election...)...))
	var nodeLogs []string
	// Cleanups run in reverse order, so this one runs after the nodes are killed.
	t.Cleanup(func() {
		if err := controlplane.TidyHollowNodes(nodeLogs...); err != nil {
			t.Log(err)
		}
	})
	for i, node := range c.bin.nodes() {
		flags := controlplane.HollowNodeFlags(node, c.creds.kubeconfig(t, "node-"+node, apiURL, kubelets[i]), 10300+i)
		p := startProcess(t, dir, "node-"+node, b.hollowNode, flags...)
		c.otherProcesses = append(c.otherProcesses, p)
		nodeLogs = append(nodeLogs, p.log)
	}
	for _, node := range c.bin.nodes() {
		c.kubectl(t, "wait", "--for=create", "node/"+node, "--timeout=90s")
		c.kubectl(t, "wait", "--for=condition=Ready", "node/"+node, "--timeout=90s")
	}
	r.addDuration("nodes: kube-apiserver's start to ready", now().Sub(began))
	return c
}

func (c *cluster) apiserverArgs() []string {
	return append(slices.Concat(c.storeFlags(), c.creds.files.APIServerFlags()),
		// These flags let kube-apiserver authenticate to aggregated API servers on behalf of its users.
		"--requestheader-client-ca-file="+c.creds.path("ca.crt"), "--requestheader-allowed-names="+frontProxy,
		"--requestheader-username-headers=X-Remote-User", "--requestheader-group-headers=X-Remote-Group",
		"--requestheader-extra-headers-prefix=X-Remote-Extra-",
		"--proxy-client-cert-file="+c.creds.path("proxy.crt"), "--proxy-client-key-file="+c.creds.path("proxy.key"),
		"--event-ttl="+cmp.Or(c.layout.eventTTL, eventTTL).String(),
		// Shorten intervals that default to minutes, so that they elapse during the test.
		"--etcd-compaction-interval="+compactionInterval.String(),
		"--etcd-count-metric-poll-period=10s",
		"--etcd-db-metric-poll-interval=10s")
}

// waitReady waits until kube-apiserver's /readyz returns 200.
func (c *cluster) waitReady(t *testing.T, within time.Duration) {
	t.Helper()
	poll(t, within, "kube-apiserver's readyz", func(ctx context.Context) bool {
		c.apiserver.check(t)
		return c.api.Status(ctx, "/readyz") == http.StatusOK
	})
}

// check fails the test if any process has exited unexpectedly.
func (c *cluster) check(t *testing.T) {
	t.Helper()
	for _, m := range c.store {
		m.process.check(t)
	}
	for _, p := range append([]*process{c.apiserver}, c.otherProcesses...) {
		p.check(t)
	}
}

// stop stops all processes. It stops each client before the server that the client uses.
func (c *cluster) stop(t *testing.T) {
	t.Helper()
	for i := len(c.otherProcesses) - 1; i >= 0; i-- {
		c.otherProcesses[i].stop(t, 10*time.Second)
	}
	// Kill kube-apiserver, because a graceful stop would wait for its watchers.
	c.apiserver.kill(t)
	for _, m := range c.store {
		m.process.stop(t, 10*time.Second)
	}
}

// kubectl runs kubectl as the administrator and returns its output; an exit
// code other than 0 fails the test.
func (c *cluster) kubectl(t *testing.T, args ...string) string {
	t.Helper()
	return c.kubectlIn(t, "", args...)
}

// kubectlIn is like kubectl, and passes stdin as the standard input.
func (c *cluster) kubectlIn(t *testing.T, stdin string, args ...string) string {
	t.Helper()
	out, err := c.tryKubectl(t, stdin, args...)
	if err != nil {
		t.Fatalf("kubectl %s: %v", strings.Join(args, " "), err)
	}
	return out
}

// tryKubectl is like kubectlIn, but returns an error, which includes kubectl's standard error.
func (c *cluster) tryKubectl(t *testing.T, stdin string, args ...string) (string, error) {
	t.Helper()
	cmd := c.kubectlCommand(t.Context(), args...)
	var stdout, stderr bytes.Buffer
	cmd.Stdin = strings.NewReader(stdin)
	cmd.Stdout = &stdout
	cmd.Stderr = &stderr
	if err := cmd.Run(); err != nil {
		c.check(t)
		return stdout.String(), fmt.Errorf("%w: %s", err, strings.TrimSpace(stderr.String()))
	}
	return stdout.String(), nil
}

func (c *cluster) kubectlCommand(ctx context.Context, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, c.bin.kubectl, args...)
	cmd.Env = append(os.Environ(), "KUBECONFIG="+c.kubeconfig, "HOME="+c.dir)
	return cmd
}

// wantKubectlError requires that kubectl fails with an error that contains the given text.
func (c *cluster) wantKubectlError(t *testing.T, text, stdin string, args ...string) {
	t.Helper()
	out, err := c.tryKubectl(t, stdin, args...)
	if err == nil {
		t.Fatalf("kubectl %s succeeded: %s", strings.Join(args, " "), out)
	}
	if !strings.Contains(err.Error(), text) {
		t.Fatalf("kubectl %s: %v; want an error that contains %q", strings.Join(args, " "), err, text)
	}
}
