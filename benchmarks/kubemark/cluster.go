//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/pebbledash/pebbledash/pkg/testing/certs"
)

const (
	apiURL = "https://127.0.0.1:6443"

	// startTimeout is how long kube-apiserver, or the nodes, may take to become ready. It allows for a busy machine.
	startTimeout = 5 * time.Minute

	// hollowNodes names the program that runs the hollow nodes.
	hollowNodes = "hollow-nodes"
)

// binaries maps the name of each program to its path.
type binaries map[string]string

// cluster is a Kubernetes cluster: a store, a control plane and hollow nodes.
type cluster struct {
	dir       string
	store     *store
	apiserver *child
	others    []*child // controllers, scheduler, nodes
	creds     *certs.Kubernetes
	token     string // the administrator's bearer token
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
	list, err := c.writeNodes(p.nodes)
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
	showStatus("kube-apiserver")
	if err := c.startAPI(ctx, p.binaries["kube-apiserver"], storeArgs); err != nil {
		return c, err
	}
	// Only the scenarios count lost elections and dead nodes. Other runs must survive a busy machine or a restore.
	elect, grace := "--leader-elect=false", "--node-monitor-grace-period=2m"
	if len(p.scenarios) > 0 {
		elect, grace = "--leader-elect=true", "--node-monitor-grace-period=50s" // Kubernetes' defaults
	}
	showStatus("controllers, scheduler, nodes")
	for _, program := range []*child{
		{name: "kube-controller-manager", args: []string{
			"--kubeconfig=" + controllers, "--bind-address=127.0.0.1", "--use-service-account-credentials",
			"--service-account-private-key-file=" + creds.Path("service-account.key"),
			"--root-ca-file=" + creds.Path("ca.crt"), "--kube-api-qps=200", "--kube-api-burst=400", elect, grace,
		}},
		{name: "kube-scheduler", args: []string{"--kubeconfig=" + scheduler, "--bind-address=127.0.0.1", elect}},
		// Raise kubemark's default rate limits, which are 10 calls per second and a burst of 20 for each node.
		{name: hollowNodes, args: []string{"-nodes=" + list, "--", "--kube-api-qps=50", "--kube-api-burst=100"}},
	} {
		program.binary, program.dir = p.binaries[program.name], dir
		if err := program.start(); err != nil {
			return c, err
		}
		c.others = append(c.others, program)
	}
	return c, c.waitNodes(ctx, p.nodes, func(ready int) { showStatus(fmt.Sprintf("%d of %d nodes are ready", ready, p.nodes)) })
}

// writeNodes creates a user and a kubeconfig for each node. It returns the path of a file that lists the nodes.
func (c *cluster) writeNodes(n int) (string, error) {
	var list strings.Builder
	for i := range n {
		// Name the node after an IP address. A kubelet without a default route takes its address from the node name.
		name := fmt.Sprintf("198.18.%d.%d", i/250, 1+i%250)
		config, err := c.creds.Kubeconfig("node-"+name, apiURL, c.creds.AddUser("system:node:"+name, "system:nodes"))
		if err != nil {
			return "", err
		}
		fmt.Fprintln(&list, name, config)
	}
	file := filepath.Join(c.dir, "nodes")
	return file, os.WriteFile(file, []byte(list.String()), 0o600)
}

// startStore returns the flags with which kube-apiserver uses the store.
func (c *cluster) startStore(ctx context.Context, p *plan, name string) ([]string, error) {
	c.store = &store{name: name, binaries: p.binaries, dir: c.dir, ca: c.creds.Authority, machines: p.members}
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

func (c *cluster) startAPI(ctx context.Context, binary string, storeArgs []string) error {
	encryption := filepath.Join(c.dir, "encryption.yaml")
	if err := os.WriteFile(encryption, fmt.Appendf(nil, encryptionConfig, randomText(32)), 0o600); err != nil {
		return err
	}
	args := append(c.creds.APIServerFlags(), "--encryption-provider-config="+encryption)
	c.apiserver = &child{name: "kube-apiserver", binary: binary, dir: c.dir, args: append(args, storeArgs...)}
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
	hollow := c.others[slices.IndexFunc(c.others, func(p *child) bool { return p.name == hollowNodes })]
	return hollow.wait(ctx, startTimeout, func(ctx context.Context) bool {
		ready, err := admin.readyNodes(ctx)
		onProgress(ready)
		return err == nil && ready == nodes && c.alive() == nil
	})
}
