//go:build linux

package main

import (
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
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
		singles = append(singles, &child{name: hollowNodes + "-" + name, binary: p.binaries[kubemarkProgram], args: append([]string{
			"--morph=kubelet", "--name=" + name, "--kubeconfig=" + config, "--use-host-image-service=false",
			"--kubelet-read-only-port=0", fmt.Sprint("--kubelet-port=", 20000+i),
		}, limits...)})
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

var nodeFolder = regexp.MustCompile(`Using (\S+) as root dir for hollow-kubelet`)

// tidyNodes removes the folders and sockets that the hollow nodes leave in /tmp.
//
// REQUIRES: the nodes have ended.
func (c *cluster) tidyNodes() error {
	var errs []error
	for _, program := range c.others {
		if !strings.HasPrefix(program.name, hollowNodes) {
			continue
		}
		// The hollow nodes ignore TMPDIR when they create their temporary folders. So read the folders' paths from the
		// nodes' log.
		log, err := os.ReadFile(program.log())
		errs = append(errs, err)
		for _, m := range nodeFolder.FindAllSubmatch(log, -1) {
			errs = append(errs, os.RemoveAll(string(m[1])))
		}
	}
	if len(errs) == 0 { // No hollow node has run.
		return nil
	}
	// Remove a container runtime socket only if nothing listens on it.
	sockets, err := filepath.Glob("/tmp/kubelet_remote_*.sock")
	errs = append(errs, err)
	for _, path := range sockets {
		conn, err := net.Dial("unix", path)
		if err == nil {
			_ = conn.Close()
			continue
		}
		if errors.Is(err, syscall.ECONNREFUSED) {
			errs = append(errs, os.Remove(path))
		}
	}
	return errors.Join(errs...)
}
