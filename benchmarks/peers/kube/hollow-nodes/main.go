//go:build ignore

// Command hollow-nodes runs many of kubemark's hollow kubelets, unchanged, in one process. This cuts the memory of 100
// kubelets from 8 GiB to 0.5 GiB.
//
//	hollow-nodes -nodes FILE [-first-port N] [-stagger 50ms] [kubemark's flags...]
//
// Each line of FILE has a node's name and the path of its kubeconfig. Nodes listen on all addresses, so run this in a
// network namespace.
//
// NB: This file imports Kubernetes itself, so benchmarks/peers/build.sh builds it in a separate, generated module.
package main

import (
	"bufio"
	"errors"
	"flag"
	"fmt"
	"log"
	"os"
	"strings"
	"time"
	_ "unsafe" // for linkname

	"github.com/prometheus/client_golang/prometheus"
	"k8s.io/component-base/metrics"
	_ "k8s.io/component-base/metrics/legacyregistry"
	"k8s.io/component-base/version"
	"k8s.io/kubernetes/cmd/kubemark/app"
)

// defaultRegistry is Kubernetes' global metrics registry. It must be replaced, because all kubelets in this process
// register the same metrics, and the original registry panics on duplicates.
//
//go:linkname defaultRegistry k8s.io/component-base/metrics/legacyregistry.defaultRegistry
var defaultRegistry metrics.KubeRegistry

// firstOnly is a registry that ignores duplicate collectors. This is harmless, because nothing reads the metrics of
// hollow kubelets.
type firstOnly struct{ metrics.KubeRegistry }

func (r firstOnly) CustomMustRegister(cs ...metrics.StableCollector) {
	for _, c := range cs {
		tolerate(r.CustomRegister(c))
	}
}

// firstRegisterer wraps Prometheus' default registerer, and ignores a collector whose name is already registered.
type firstRegisterer struct{ prometheus.Registerer }

func (r firstRegisterer) MustRegister(cs ...prometheus.Collector) {
	for _, c := range cs {
		tolerate(r.Register(c))
	}
}

func tolerate(err error) {
	if duplicate := (prometheus.AlreadyRegisteredError{}); err != nil && !errors.As(err, &duplicate) {
		panic(err)
	}
}

type node struct{ name, kubeconfig string }

func readNodes(file string) ([]node, error) {
	f, err := os.Open(file)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	var nodes []node
	lines := bufio.NewScanner(f)
	for lines.Scan() {
		name, kubeconfig, ok := strings.Cut(lines.Text(), " ")
		if !ok {
			return nil, fmt.Errorf("%s: line %q is not a node name followed by a kubeconfig path", file, lines.Text())
		}
		nodes = append(nodes, node{name, kubeconfig})
	}
	return nodes, lines.Err()
}

func main() {
	file := flag.String("nodes", "", "file of names and kubeconfigs")
	first := flag.Int("first-port", 20000, "port of the first node; further nodes use the following ports")
	stagger := flag.Duration("stagger", 50*time.Millisecond, "time between the starts of two nodes")
	if len(os.Args) == 2 && os.Args[1] == "--version" {
		fmt.Println("Kubernetes", version.Get())
		return
	}
	flag.Parse()
	nodes, err := readNodes(*file)
	if err != nil {
		log.Fatal(err)
	}
	defaultRegistry = firstOnly{defaultRegistry}
	prometheus.DefaultRegisterer = firstRegisterer{prometheus.DefaultRegisterer}

	failed := make(chan error)
	for i, n := range nodes {
		go func() {
			cmd := app.NewHollowNodeCommand()
			cmd.SetArgs(append([]string{
				"--morph=kubelet", "--name=" + n.name, "--kubeconfig=" + n.kubeconfig,
				"--use-host-image-service=false",
				"--kubelet-read-only-port=0", fmt.Sprintf("--kubelet-port=%d", *first+i),
			}, flag.Args()...))
			failed <- fmt.Errorf("node %s exited: %w", n.name, cmd.Execute())
		}()
		time.Sleep(*stagger)
	}
	log.Fatal(<-failed)
}
