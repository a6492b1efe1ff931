//go:build linux

package main

import (
	"context"
	_ "embed"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sync/errgroup"
	corev1 "k8s.io/api/core/v1"
)

// kwokProgram plays all nodes through the API, and runs no kubelet.
const kwokProgram = "kwok"

// leaseInterval is the time between two renewals of a node's lease.
const leaseInterval = 10 * time.Second

//go:embed kwok.yaml
var kwokConfig []byte

// prepareKwok writes kwok's files, and returns its unstarted process.
func (c *cluster) prepareKwok() ([]*child, error) {
	var err error
	if c.objects, err = loadRealObjects(); err != nil {
		return nil, err
	}
	kubeconfig, err := c.creds.Kubeconfig(kwokProgram, apiURL, c.creds.AddUser(kwokProgram, "system:masters"))
	if err != nil {
		return nil, err
	}
	config := filepath.Join(c.dir, "kwok.yaml")
	kwok := &child{name: kwokProgram, args: []string{"--kubeconfig=" + kubeconfig, "--config=" + config, "--v=WARN"}}
	return []*child{kwok}, os.WriteFile(config, kwokConfig, 0o600)
}

// addKwokNodes creates nodes until there are total, and waits until kwok holds their leases. It takes at least the time
// spread, so that the renewals of the leases do not all come together.
func (c *cluster) addKwokNodes(ctx context.Context, total int, spread time.Duration, onProgress func(nodes int)) error {
	const creators = 16
	admin := newClient(c, newCallStats())
	group, groupCtx := errgroup.WithContext(ctx)
	group.SetLimit(creators)
	began := time.Now()
	first := c.kwokNodes
	for n := first; n < total; n++ {
		due := began.Add(spread * time.Duration(n-first) / time.Duration(total-first))
		if !pause(groupCtx, time.Until(due)) {
			break
		}
		onProgress(n)
		group.Go(func() error {
			node, err := c.objects.node(n)
			if err != nil {
				return err
			}
			return admin.do(groupCtx, "create nodes", http.MethodPost, "/api/v1/nodes", node, nil)
		})
	}
	if err := group.Wait(); err != nil {
		return fmt.Errorf("cannot create a node: %w", err)
	}
	c.kwokNodes = total
	return c.waitUntil(ctx, "the leases of the nodes", func(ctx context.Context) bool {
		leases, err := admin.count(ctx, "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases")
		return err == nil && leases >= total
	})
}

// wakeStuckPods makes kwok try again where the store has failed, until ctx is done. kwok does not repeat a request after
// an internal error, but it looks at each pod that changes.
func wakeStuckPods(ctx context.Context, api *client) {
	var versions map[string]bool // of the pods that were on their way in the previous round
	for pause(ctx, leaseInterval) {
		var pods corev1.PodList
		if api.exchange(ctx, http.MethodGet, "/api/v1/pods", nil, &pods) != nil {
			continue
		}
		earlier := versions
		versions = map[string]bool{}
		for _, p := range pods.Items {
			if isReady(&p) && p.DeletionTimestamp == nil {
				continue
			}
			versions[p.ResourceVersion] = true
			if earlier[p.ResourceVersion] {
				// The next round repeats a patch that fails.
				_ = api.exchange(ctx, http.MethodPatch, "/api/v1/namespaces/"+p.Namespace+"/pods/"+p.Name,
					patch(fmt.Sprintf(`{"metadata":{"annotations":{"woken":%q}}}`, p.ResourceVersion)), nil)
			}
		}
	}
}
