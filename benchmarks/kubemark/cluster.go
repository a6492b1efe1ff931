//go:build linux

package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/pebbledash/pebbledash/pkg/testing/certs"
	"github.com/pebbledash/pebbledash/pkg/testing/controlplane"
)

const (
	apiURL = "https://127.0.0.1:6443"

	// startTimeout is how long kube-apiserver, or the nodes, may take to become ready. It allows for a busy machine.
	startTimeout = 5 * time.Minute
)

// binaries maps the name of each program to its path.
type binaries map[string]string

// cluster is a Kubernetes cluster: a store, a control plane and simulated nodes.
type cluster struct {
	dir       string
	store     *store
	apiserver *child
	others    []*child // the mirror, controllers, scheduler, nodes
	mirror    *child   // nil unless the store is storeMirrored
	creds     *certs.Kubernetes
	token     string // the administrator's bearer token

	// objects is set if kwok plays the nodes.
	objects *realObjects
	// kwokNodes counts the nodes that were created for kwok.
	kwokNodes int
}

// startCluster starts a cluster, and waits until all nodes are ready. The caller must stop a non-nil cluster even after
// an error.
func startCluster(ctx context.Context, dir string, p *plan, storeName string, showStatus func(string)) (*cluster, error) {
	creds, err := certs.NewKubernetes(dir)
	if err != nil {
		return nil, err
	}
	c := &cluster{dir: dir, creds: creds, token: creds.AddUser("admin", "system:masters")}
	controllers, err := creds.Kubeconfig("controllers", apiURL, creds.AddUser("system:kube-controller-manager"))
	if err != nil {
		return nil, err
	}
	scheduler, err := creds.Kubeconfig("scheduler", apiURL, creds.AddUser("system:kube-scheduler"))
	if err != nil {
		return nil, err
	}
	if p.hasConsole() {
		if _, err := creds.Kubeconfig(operatorsKubeconfig, apiURL, creds.AddUser(storePebbledash, "system:masters")); err != nil {
			return nil, err
		}
	}
	var nodes []*child
	if p.usesKwok() {
		nodes, err = c.prepareKwok()
	} else {
		nodes, err = c.prepareHollowNodes(p)
	}
	if err != nil {
		return nil, err
	}
	if err := creds.WriteTokens(); err != nil {
		return nil, err
	}

	showStatus("store")
	storeArgs, err := c.startStore(ctx, p, storeName)
	if err != nil {
		return c, err
	}
	if p.isOrdinary {
		if err := c.addResidents(ctx); err != nil {
			return c, fmt.Errorf("cannot write the resident pods: %w", err)
		}
	}
	if storeName == storeMirrored {
		showStatus(mirrorName)
		if err := c.startMirror(ctx); err != nil {
			return c, err
		}
	}
	showStatus("kube-apiserver")
	if err := c.startAPI(ctx, p, storeArgs); err != nil {
		return c, err
	}
	showStatus("controllers, scheduler, nodes")
	for _, program := range append(c.controllers(p, controllers, scheduler), nodes...) {
		program.binary = cmp.Or(program.binary, p.binaries[program.name])
		program.dir = dir
		if err := program.start(); err != nil {
			return c, err
		}
		c.others = append(c.others, program)
	}
	onProgress := func(ready int) { showStatus(fmt.Sprintf("%d of %d nodes are ready", ready, p.nodes)) }
	switch {
	case !p.usesKwok():
		return c, c.waitNodes(ctx, p.nodes, onProgress)
	case p.isTry:
		return c, c.addKwokNodes(ctx, p.nodes, 0, onProgress)
	default:
		return c, c.addKwokNodes(ctx, p.nodes, leaseInterval, onProgress)
	}
}

// controllers returns the unstarted controller manager and scheduler.
func (c *cluster) controllers(p *plan, managerKubeconfig, schedulerKubeconfig string) []*child {
	// Only the scenarios count lost elections and dead nodes. Other runs must survive a busy machine or a restore.
	elect := "--leader-elect=false"
	grace := "--node-monitor-grace-period=2m"
	if len(p.scenarios) > 0 {
		// Kubernetes' defaults
		elect = "--leader-elect=true"
		grace = "--node-monitor-grace-period=50s"
	}
	manager := &child{name: "kube-controller-manager", args: append(controlplane.ControllerManagerFlags(c.creds, managerKubeconfig), elect, grace)}
	scheduler := &child{name: "kube-scheduler", args: append(controlplane.SchedulerFlags(schedulerKubeconfig), elect)}
	if p.usesKwok() {
		// The TTL controller rewrites every node when the cluster passes 100, 500, 1000 and 2000 nodes.
		manager.args = append(manager.args, "--controllers=*,-ttl")
		// By default the scheduler binds 50 pods a second.
		scheduler.args = append(scheduler.args, "--kube-api-qps=5000", "--kube-api-burst=5000")
	}
	return []*child{manager, scheduler}
}

// startStore returns the flags with which kube-apiserver uses the store.
func (c *cluster) startStore(ctx context.Context, p *plan, name string) ([]string, error) {
	c.store = &store{name: name, binaries: p.binaries, dir: c.dir, ca: c.creds.Authority, machines: p.members}
	c.store.hasConsole = p.hasConsole()
	if name == storeExternal {
		return p.external.apiserverArgs(filepath.Base(c.dir)), nil
	}
	if err := c.store.prepare(p.limitsDisks()); err != nil {
		return nil, err
	}
	return c.store.apiserverArgs(), c.store.start(ctx)
}

const encryptionConfig = `apiVersion: apiserver.config.k8s.io/v1
kind: EncryptionConfiguration
resources:
- resources: [secrets]
  providers:
  - aesgcm: {keys: [{name: kubemark, secret: %q}]}
`

func (c *cluster) encryptionFile() string { return filepath.Join(c.dir, "encryption.yaml") }

func (c *cluster) startAPI(ctx context.Context, p *plan, storeArgs []string) error {
	encryption := c.encryptionFile()
	if err := os.WriteFile(encryption, fmt.Appendf(nil, encryptionConfig, randomText(32)), 0o600); err != nil {
		return err
	}
	args := append(c.creds.APIServerFlags(), "--encryption-provider-config="+encryption)
	if p.usesKwok() {
		// The nodes are created ready. Removing their first taint would double the time that adding them takes.
		args = append(args, "--disable-admission-plugins=TaintNodesByCondition")
	}
	if p.hasConsole() {
		proxyArgs, err := c.prepareFrontProxy()
		if err != nil {
			return err
		}
		args = append(args, proxyArgs...)
	}
	c.apiserver = &child{name: "kube-apiserver", binary: p.binaries["kube-apiserver"], dir: c.dir, args: append(args, storeArgs...)}
	if err := c.apiserver.start(); err != nil {
		return err
	}
	return c.waitAPI(ctx)
}

// alive returns an error if any process has exited unexpectedly.
func (c *cluster) alive() error {
	for _, p := range append([]*child{c.apiserver}, c.others...) {
		if err := p.CheckRunning(); err != nil {
			return err
		}
	}
	return nil
}

// stop stops all processes of the cluster. It stops clients before the servers that they use.
func (c *cluster) stop() error {
	var errs []error
	for _, p := range slices.Backward(c.others) {
		// Kill the process. Hollow nodes cannot stop gracefully, and the controllers and the scheduler stop slowly.
		errs = append(errs, p.Kill())
	}
	if c.apiserver != nil {
		// Kill kube-apiserver, because a graceful shutdown would wait for its watchers.
		errs = append(errs, c.apiserver.Kill())
	}
	if c.store != nil {
		for _, m := range c.store.members {
			// Kill the member, because etcd's last leader would wait for a successor.
			errs = append(errs, m.Kill())
		}
		errs = append(errs, c.store.disks.remove())
	}
	return errors.Join(append(errs, c.tidyNodes())...)
}

// waitAPI returns when kube-apiserver serves.
func (c *cluster) waitAPI(ctx context.Context) error {
	admin := newClient(c, newCallStats())
	return c.apiserver.wait(ctx, startTimeout, func(ctx context.Context) bool {
		return admin.Status(ctx, "/readyz") == http.StatusOK
	})
}

// waitNodes waits until the given number of nodes is ready, and reports progress.
func (c *cluster) waitNodes(ctx context.Context, nodes int, onProgress func(ready int)) error {
	admin := newClient(c, newCallStats())
	return c.waitUntil(ctx, "the nodes", func(ctx context.Context) bool {
		ready, err := admin.readyNodes(ctx)
		onProgress(ready)
		return err == nil && ready == nodes
	})
}

// waitUntil polls until isDone returns true. It fails after startTimeout, or if a process exits.
func (c *cluster) waitUntil(ctx context.Context, awaited string, isDone func(context.Context) bool) error {
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	for !isDone(ctx) {
		if err := c.alive(); err != nil {
			return err
		}
		if !pause(ctx, 250*time.Millisecond) {
			return fmt.Errorf("gave up waiting for %s (-keep keeps the logs): %w", awaited, ctx.Err())
		}
	}
	return nil
}
