//go:build linux

package main

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/pebbledash/pebbledash/pkg/testing/controlplane"
)

// These programs run kubemark's hollow kubelets.
const (
	// hollowNodes runs all nodes in one process.
	hollowNodes = "hollow-nodes"
	// kubemarkProgram is Kubernetes' own. It runs one node, in kubemarkBytes of memory.
	kubemarkProgram = "kubemark"
	kubemarkBytes   = 78 << 20
)

// prepareHollowNodes creates a user and a kubeconfig for each node, and returns the nodes' unstarted processes.
func (c *cluster) prepareHollowNodes(p *plan) ([]*child, error) {
	// Raise kubemark's default rate limits, which are 10 calls per second and a burst of 20 for each node.
	limits := []string{"--kube-api-qps=50", "--kube-api-burst=100"}
	var list strings.Builder
	var singles []*child
	for i := range p.nodes {
		// Name the node after an IP address. A kubelet without a default route takes its address from the node name.
		name := fmt.Sprintf("198.18.%d.%d", i/250, 1+i%250)
		config, err := c.creds.Kubeconfig("node-"+name, apiURL, c.creds.AddUser("system:node:"+name, "system:nodes"))
		if err != nil {
			return nil, err
		}
		fmt.Fprintln(&list, name, config)
		args := append(controlplane.HollowNodeFlags(name, config, 20000+i), limits...)
		singles = append(singles, &child{name: hollowNodes + "-" + name, binary: p.binaries[kubemarkProgram], args: args})
	}
	if p.nodeProgram() == kubemarkProgram {
		if needed := int64(p.nodes) * kubemarkBytes; needed > memoryBytes("MemAvailable") {
			return nil, fmt.Errorf("%d processes of kubemark need %.0f MiB, which this machine lacks; use -kubelet=kwok, "+
				"or -bin=hollow-nodes=$(benchmarks/peers/build.sh hollow-nodes)", p.nodes, mib(needed))
		}
		return singles, nil
	}
	file := filepath.Join(c.dir, "nodes")
	all := &child{name: hollowNodes, args: append([]string{"-nodes=" + file, "--"}, limits...)}
	return []*child{all}, os.WriteFile(file, []byte(list.String()), 0o600)
}

// tidyNodes removes what the hollow nodes leave behind. REQUIRES: they have ended.
func (c *cluster) tidyNodes() error {
	var logs []string
	for _, program := range c.others {
		if strings.HasPrefix(program.name, hollowNodes) {
			logs = append(logs, program.log())
		}
	}
	return controlplane.TidyHollowNodes(logs...)
}
