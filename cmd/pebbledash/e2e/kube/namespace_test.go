//go:build linux

package kube

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pebbledash/pebbledash/pkg/testing/netns"
)

// The environment variables of these tests. README.md explains them.
const (
	envRun     = "PEBBLEDASH_KUBE"
	envBinary  = "PEBBLEDASH_BINARY"
	envTarget  = "PEBBLEDASH_CONFORMANCE_TARGET"
	envRewrite = "PEBBLEDASH_KUBE_REWRITE"
	envKeep    = "PEBBLEDASH_KUBE_KEEP"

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

// moduleRoot returns the absolute path of the module's root. It assumes that the test runs in this package's folder.
func moduleRoot() (string, error) {
	root, err := filepath.Abs("../../../..")
	if err != nil {
		return "", err
	}
	if _, err := os.Stat(filepath.Join(root, "go.mod")); err != nil {
		return "", fmt.Errorf("the test must run in its package's folder: %w", err)
	}
	return root, nil
}

// targetIsEtcd reports whether the tests run against etcd instead of Pebbledash.
func targetIsEtcd() bool { return os.Getenv(envTarget) == "etcd" }

// findBinaries locates the programs, and builds those that are missing. Building takes a long time.
func findBinaries() (binaries, error) {
	root, err := moduleRoot()
	if err != nil {
		return binaries{}, err
	}
	names := []string{"kube-apiserver", "kube-controller-manager", "kube-scheduler", "kubemark"}
	switch target := os.Getenv(envTarget); target {
	case "", "pebbledash":
	case "etcd":
		names = append(names, "etcd")
	default:
		return binaries{}, fmt.Errorf("%s=%q: want pebbledash or etcd", envTarget, target)
	}
	build := exec.Command(filepath.Join(root, "benchmarks", "peers", "build.sh"), names...)
	build.Stderr = os.Stderr
	out, err := build.Output()
	if err != nil {
		return binaries{}, fmt.Errorf("%s: %w", build, err)
	}
	paths := strings.Fields(string(out))
	if len(paths) != len(names) {
		return binaries{}, fmt.Errorf("%s printed %d paths, want %d: %q", build, len(paths), len(names), out)
	}
	b := binaries{apiserver: paths[0], controllers: paths[1], scheduler: paths[2], hollowNode: paths[3]}
	switch {
	case targetIsEtcd():
		b.store = paths[4]
	case os.Getenv(envBinary) != "":
		b.store = os.Getenv(envBinary)
	default:
		b.store = filepath.Join(root, "bin", "pebbledash")
	}
	if b.store, err = filepath.Abs(b.store); err != nil {
		return binaries{}, err
	}
	if _, err := os.Stat(b.store); err != nil {
		return binaries{}, fmt.Errorf("cannot find the store's binary (run `make build`, or set %s): %w", envBinary, err)
	}
	if b.kubectl, err = exec.LookPath("kubectl"); err != nil {
		return binaries{}, fmt.Errorf("kubectl is not in PATH: %w", err)
	}
	return b, nil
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
