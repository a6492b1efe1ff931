//go:build linux

package main

import (
	"errors"
	"flag"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// plan holds the command's settings.
type plan struct {
	binaries binaries
	stores   []string

	nodes, pods, members, turns, watchers int

	rate          float64
	steady        time.Duration
	operationName string // the name of the operation to run during the load, or ""; see the operations map

	name, dir    string // the run's name, and the directory in which its folder is created
	save, commit string
	keep         bool
}

func parse(args []string) (*plan, error) {
	p := &plan{binaries: binaries{}}
	f := flag.NewFlagSet("kubemark", flag.ContinueOnError)
	f.Func("bin", "name=path of a binary; once for each", func(s string) error {
		name, path, ok := strings.Cut(s, "=")
		if !ok {
			return errors.New("want name=path")
		}
		p.binaries[name] = path
		return nil
	})
	store := f.String("store", "both", "pebbledash, etcd or both in turn")
	f.IntVar(&p.nodes, "nodes", 100, "hollow nodes")
	f.IntVar(&p.pods, "pods", 1000, "the initial number of pods; at most 100 per node")
	f.IntVar(&p.members, "members", 1, "members of the store")
	f.IntVar(&p.turns, "turns", 1, "turns of each store")
	f.IntVar(&p.watchers, "watchers", 50, "the number of watchers that measure watch lag")
	f.Float64Var(&p.rate, "rate", 0, "pods created per second; 0 means -pods/50, limited to between 2 and 10")
	f.DurationVar(&p.steady, "for", 0, "how long the steady load runs once all pods are running; 0 means 1s per 5 pods, limited to between 15s and 60s")
	f.StringVar(&p.operationName, "during", "", "an operation to run on the store during the load: "+strings.Join(slices.Sorted(maps.Keys(operations)), ", "))
	f.StringVar(&p.name, "name", "kubemark", "name of this run, and of its folder in -dir")
	f.StringVar(&p.dir, "dir", "data/kubemark", "the parent folder of all runs; must be on a disk")
	f.StringVar(&p.save, "save", "", "folder to keep the results in")
	f.StringVar(&p.commit, "commit", "unknown", "the commit to record in the results")
	f.BoolVar(&p.keep, "keep", false, "keep logs and data")
	if err := f.Parse(args); err != nil {
		return nil, err
	}
	p.stores = []string{*store}
	if *store == "both" {
		p.stores = []string{"pebbledash", "etcd"}
	}
	if p.rate == 0 {
		p.rate = min(max(float64(p.pods)/50, 2), 10)
	}
	if p.steady == 0 {
		p.steady = min(max(time.Duration(p.pods)*time.Second/5, 15*time.Second), time.Minute)
	}
	return p, p.check(f)
}

// podsPerNode limits the pods on a node. It is below the kubelet's limit of 110, to leave room for rollouts.
const podsPerNode = 100

func (p *plan) check(f *flag.FlagSet) error {
	names := append([]string{"kube-apiserver", "kube-controller-manager", "kube-scheduler", hollowNodes}, p.stores...)
	if p.operationName != "" {
		names = append(names, "etcdctl", "etcdutl")
	}
	for _, name := range names {
		if p.binaries[name] == "" {
			return fmt.Errorf("missing -bin %s=PATH; run.sh sets it for you", name)
		}
	}
	op := operations[p.operationName]
	switch {
	case f.NArg() > 0:
		return fmt.Errorf("unexpected argument %q", f.Arg(0))
	case p.nodes < 1 || p.nodes > 1000 || p.pods < 1 || p.turns < 1 || p.rate <= 0:
		return errors.New("-nodes, -pods, -turns and -rate must be positive, and -nodes at most 1000")
	case p.pods > p.nodes*podsPerNode:
		return fmt.Errorf("-pods=%d is too many for -nodes: each node can run at most %d pods", p.pods, podsPerNode)
	case p.members != 1 && p.members != 3:
		return errors.New("-members must be 1 or 3")
	case p.operationName != "" && op.members == 0:
		return fmt.Errorf("unknown operation in -during=%s; see -help", p.operationName)
	case p.operationName != "" && op.members != p.members:
		return fmt.Errorf("-during=%s requires -members=%d", p.operationName, op.members)
	}
	dir, err := filepath.Abs(filepath.Join(p.dir, p.name))
	if err != nil {
		return err
	}
	p.dir = dir
	return nil
}
