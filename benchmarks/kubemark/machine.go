//go:build linux

package main

import (
	"context"
	"strings"

	"github.com/pebbledash/pebbledash/benchmarks/about"
)

// describe returns a description of the machine, the programs and the command.
func describe(ctx context.Context, p *plan, args []string) (*about.About, error) {
	a := about.New(p.commit, command(args))
	for _, store := range p.stores {
		versions, err := about.Versions(ctx, p.binaries[store])
		if err != nil {
			return nil, err
		}
		a.Add(store, "%s", versions)
	}
	a.Add("Kubernetes", "%s", kubeVersion(p.binaries["kube-apiserver"]))
	a.Machine()
	a.Load("before")
	a.Add("cluster", "%d hollow nodes, %d members of the store", p.nodes, p.members)
	a.Add("load", "%d pods at %.3g a second, then a steady load for %v, %d watchers", p.pods, p.rate, p.steady, p.watchers)
	if p.operationName != "" {
		a.Add("meanwhile", "%s, as docs/operations/%s.md says", p.operationName, p.operationName)
	}
	a.Add("measured", "%d turns of each; median (least-greatest)", p.turns)
	return a, nil
}

// command returns the command line without the flags that run.sh adds.
func command(args []string) string {
	return about.Command("benchmarks/kubemark/run.sh", args, map[string]string{"bin": "", "commit": "", "dir": "", "save": "-save"})
}

// kubeVersion returns the version that peers/build.sh appends to a binary's name.
func kubeVersion(binary string) string { return binary[strings.LastIndex(binary, "-v")+1:] }
