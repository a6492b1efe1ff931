//go:build linux

package kube

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pebbledash/pebbledash/pkg/testing/netns"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// The environment variables of these tests. README.md explains them.
const (
	envRun      = "PEBBLEDASH_KUBE"
	envPrograms = "KUBE_BIN"
	envTarget   = "PEBBLEDASH_CONFORMANCE_TARGET"
	envRewrite  = "PEBBLEDASH_KUBE_REWRITE"
	envKeep     = "PEBBLEDASH_KUBE_KEEP"

	envStorm       = "PEBBLEDASH_KUBE_STORM"
	envStormEvents = "PEBBLEDASH_KUBE_EVENTS"
	envStormPods   = "PEBBLEDASH_KUBE_PODS"

	// envChildBinaries names the variable that passes the binaries' paths to the child process. It is set only inside
	// the network namespace.
	envChildBinaries = "PEBBLEDASH_KUBE_INSIDE"
)

// binaries are the absolute paths of the cluster's programs.
type binaries struct {
	store, apiserver, controllers, scheduler, hollowNode, kubectl string
}

// TestMain runs the tests. If envRun is set, it runs them in a child process in a new network namespace.
func TestMain(m *testing.M) {
	if os.Getenv(envRun) != "1" {
		os.Exit(m.Run())
	}
	if os.Getenv(envChildBinaries) != "" {
		if err := netns.RaiseLoopback(); err != nil {
			fmt.Fprintln(os.Stderr, "kube: cannot raise the loopback interface:", err)
			os.Exit(1)
		}
		os.Exit(m.Run())
	}
	code, err := runInNetns()
	if err != nil {
		fmt.Fprintln(os.Stderr, "kube:", err)
		os.Exit(1)
	}
	os.Exit(code)
}

// runInNetns reruns this test binary in a new network namespace, and returns its exit code.
func runInNetns() (int, error) {
	// Find or build the programs now, because the namespace has no network.
	b, err := findBinaries()
	if err != nil {
		return 0, err
	}
	return netns.Rerun(envChildBinaries + "=" + b.encode())
}

// targetIsEtcd reports whether the tests run against etcd instead of Pebbledash.
func targetIsEtcd() bool { return os.Getenv(envTarget) == "etcd" }

// findBinaries locates the programs, and builds those that are missing. Building takes a long time.
func findBinaries() (b binaries, err error) {
	ctx := context.Background()
	store, err := server.Resolve(ctx)
	if err != nil {
		return b, err
	}
	b.store = store.Path
	for name, path := range map[string]*string{
		"kube-apiserver": &b.apiserver, "kube-controller-manager": &b.controllers, "kube-scheduler": &b.scheduler, "kubemark": &b.hollowNode,
	} {
		if dir := os.Getenv(envPrograms); dir != "" {
			// Only a release's test archive has kubemark. Without it the cluster has no nodes.
			if *path, err = exec.LookPath(filepath.Join(dir, name)); err != nil && name != "kubemark" {
				return b, fmt.Errorf("%s: %w", envPrograms, err)
			}
			continue
		}
		peer, err := server.ResolvePeer(ctx, name)
		if err != nil {
			return b, err
		}
		*path = peer.Path
	}
	if b.kubectl, err = exec.LookPath("kubectl"); err != nil {
		return binaries{}, fmt.Errorf("kubectl is not in PATH: %w", err)
	}
	return b, nil
}

// nodes returns the names of the cluster's nodes.
func (b binaries) nodes() []string {
	if b.hollowNode == "" {
		return nil
	}
	return nodeNames
}

func (b binaries) skipWithoutNodes(t *testing.T) {
	t.Helper()
	if b.hollowNode == "" {
		t.Skip("needs kubemark's nodes: use `make kube`")
	}
}

// encode joins the paths into the value of an environment variable. decodeBinaries splits them again.
func (b binaries) encode() string {
	return strings.Join([]string{b.store, b.apiserver, b.controllers, b.scheduler, b.hollowNode, b.kubectl}, "\n")
}

func decodeBinaries(s string) (binaries, error) {
	p := strings.Split(s, "\n")
	if len(p) != 6 {
		return binaries{}, fmt.Errorf("%s holds %d paths, want 6", envChildBinaries, len(p))
	}
	return binaries{p[0], p[1], p[2], p[3], p[4], p[5]}, nil
}
