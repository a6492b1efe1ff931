//go:build linux

package main

import (
	"cmp"
	"errors"
	"flag"
	"fmt"
	"maps"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// plan holds the command's settings.
type plan struct {
	binaries binaries
	stores   []string
	external external
	// listsMissing is set if the command only prints the programs that it lacks.
	listsMissing bool

	scenarios          []scenario
	diskMB, diskWrites int // what a limited disk takes in a second

	nodes, pods, members, turns, watchers int

	load, rate    float64
	steady        time.Duration
	operationName string // the name of the operation to run during the load, or ""; see the operations map

	name, dir    string // the run's name, and the directory in which its folder is created
	save, commit string
	keep         bool
}

// fullLoadProcessors is the number of processors that -load=1 needs.
const fullLoadProcessors = 10

// parse reads the flags. The default load fits the given number of processors.
func parse(args []string, processors int) (*plan, error) {
	p := &plan{binaries: binaries{}}
	f := flag.NewFlagSet("kubemark", flag.ContinueOnError)
	f.Func("bin", "name=path of a binary; once for each", func(s string) error {
		name, path, ok := strings.Cut(s, "=")
		if !ok {
			return errors.New("want name=path")
		}
		path, err := exec.LookPath(path)
		if err == nil {
			p.binaries[name], err = filepath.Abs(path)
		}
		return err
	})
	f.BoolVar(&p.listsMissing, "missing", false, "only print the programs that this run needs and that -bin does not name")
	stores := f.String("store", "", "a list of pebbledash, etcd, etcd-overrides (split etcds) and external; both means the first two, all the first three\n"+
		"(default both, or external with -endpoints)")
	f.StringVar(&p.external.endpoints, "endpoints", "", "the URLs of a running store, which -store calls external")
	f.StringVar(&p.external.caFile, "cacert", "", "the CA certificate for -endpoints")
	f.StringVar(&p.external.certFile, "cert", "", "the client certificate for -endpoints")
	f.StringVar(&p.external.keyFile, "key", "", "the key of -cert")
	chosen := f.String("scenarios", "", "all, or a list of "+strings.Join(scenarioNames(), ", "))
	f.IntVar(&p.diskMB, "disk-mb", 5, "megabytes that a disk writes per second in slow-disk and the storms")
	f.IntVar(&p.diskWrites, "disk-iops", 100, "writes that a disk takes per second in slow-disk")
	f.Float64Var(&p.load, "load", min(float64(processors)/fullLoadProcessors, 1), "multiplies the rates of calls; the default follows the number of processors")
	f.IntVar(&p.nodes, "nodes", 0, "hollow nodes (default 100 times -load)")
	f.IntVar(&p.pods, "pods", 0, "the initial number of pods; at most 100 per node (default 10 per node)")
	f.IntVar(&p.members, "members", 0, "members of the store (default 1, or 3 with -scenarios)")
	f.IntVar(&p.turns, "turns", 1, "turns of each store")
	f.IntVar(&p.watchers, "watchers", 0, "the number of watchers that measure watch lag (default 50 times -load)")
	f.Float64Var(&p.rate, "rate", 0, "pods created per second; 0 means -pods/50, at least 2, but at most 10 times -load")
	f.DurationVar(&p.steady, "for", 0, "how long the steady load or a scenario runs; 0 means 1s per 5 pods, limited to between 15s and 60s, and 60s for a scenario")
	f.StringVar(&p.operationName, "during", "", "an operation to run on the store during the load: "+strings.Join(slices.Sorted(maps.Keys(operations)), ", "))
	f.StringVar(&p.name, "name", "kubemark", "name of this run, and of its folder in -dir")
	f.StringVar(&p.dir, "dir", "data/kubemark", "the parent folder of all runs; must be on a disk")
	f.StringVar(&p.save, "save", "", "folder to keep the results in")
	f.StringVar(&p.commit, "commit", "unknown", "the commit to record in the results")
	f.BoolVar(&p.keep, "keep", false, "keep logs and data")
	if err := f.Parse(args); err != nil {
		return nil, err
	}
	if f.NArg() > 0 {
		return nil, fmt.Errorf("unexpected argument %q", f.Arg(0))
	}
	isSet := map[string]bool{}
	f.Visit(func(f *flag.Flag) { isSet[f.Name] = true })
	if err := cmp.Or(p.external.complete(), p.chooseStores(*stores), p.chooseScenarios(*chosen)); err != nil {
		return nil, err
	}
	p.setDefaults(isSet)
	return p, cmp.Or(p.check(), p.checkCombinations(isSet))
}

func (p *plan) chooseStores(list string) error {
	if list == "" && p.external.endpoints != "" {
		list = storeExternal
	}
	list = strings.NewReplacer("both", "pebbledash,etcd", "all", "pebbledash,etcd,"+storeSplit).Replace(cmp.Or(list, "both"))
	for name := range strings.SplitSeq(list, ",") {
		if _, ok := programOf[name]; !ok || slices.Contains(p.stores, name) {
			return fmt.Errorf("unknown or repeated store %q; -store takes both, all, %s", name, strings.Join(slices.Sorted(maps.Keys(programOf)), ", "))
		}
		p.stores = append(p.stores, name)
	}
	return nil
}

func scenarioNames() (names []string) {
	for _, s := range scenarios {
		names = append(names, s.name)
	}
	return names
}

// chooseScenarios adds "calm" to any list, for comparison.
func (p *plan) chooseScenarios(list string) error {
	if list == "" {
		return nil
	}
	names := strings.Split("calm,"+list, ",")
	if list == "all" {
		names = scenarioNames()
	}
	for _, name := range names {
		if !slices.Contains(scenarioNames(), name) {
			return fmt.Errorf("unknown scenario %q; -scenarios takes all, or a list of %s", name, strings.Join(scenarioNames(), ", "))
		}
	}
	p.scenarios = slices.DeleteFunc(slices.Clone(scenarios), func(s scenario) bool { return !slices.Contains(names, s.name) })
	return nil
}

// setDefaults fills in the settings whose defaults depend on others.
func (p *plan) setDefaults(isSet map[string]bool) {
	if !isSet["nodes"] {
		p.nodes = max(int(100*p.load), (p.pods+podsPerNode-1)/podsPerNode)
	}
	if !isSet["pods"] {
		p.pods = 10 * p.nodes
	}
	if !isSet["watchers"] {
		p.watchers = int(50 * p.load)
	}
	members, steady := 1, min(max(time.Duration(p.pods)*time.Second/5, 15*time.Second), time.Minute)
	if len(p.scenarios) > 0 {
		members, steady = 3, time.Minute // A node turns NotReady only after 50 s.
	}
	if !isSet["members"] {
		p.members = members
	}
	p.steady = cmp.Or(p.steady, steady)
	p.rate = cmp.Or(p.rate, min(max(float64(p.pods)/50, 2), 10*p.load))
}

func (p *plan) limitsDisks() bool {
	return slices.ContainsFunc(p.scenarios, func(s scenario) bool { return s.limitsBytes })
}

func (p *plan) isOnlyExternal() bool { return slices.Equal(p.stores, []string{storeExternal}) }

// missingPrograms returns the programs that the run needs, and whose paths it lacks.
func (p *plan) missingPrograms() []string {
	names := []string{"kube-apiserver", "kube-controller-manager", "kube-scheduler", hollowNodes}
	for _, store := range p.stores {
		names = append(names, programOf[store])
	}
	if p.operationName != "" {
		names = append(names, "etcdctl", "etcdutl")
	}
	slices.Sort(names)
	return slices.DeleteFunc(slices.Compact(names), func(name string) bool { return name == "" || p.binaries[name] != "" })
}

// podsPerNode limits the pods on a node. It is below the kubelet's limit of 110, to leave room for rollouts.
const podsPerNode = 100

func (p *plan) check() error {
	op := operations[p.operationName]
	switch {
	case p.load < 0.01 || p.load > 10:
		return errors.New("-load must be between 0.01 and 10")
	case p.steady < 0 || p.diskMB < 1 || p.diskWrites < 2 || p.watchers < 0:
		return errors.New("-for and -disk-mb must be positive, -disk-iops at least 2, and -watchers not negative")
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

// checkCombinations refuses the flags that this run could not obey.
func (p *plan) checkCombinations(isSet map[string]bool) error {
	hasExternal, hasScenarios := slices.Contains(p.stores, storeExternal), len(p.scenarios) > 0
	switch {
	case hasExternal != (p.external.endpoints != ""):
		return errors.New("-endpoints needs external in -store, and external needs -endpoints")
	case hasExternal && (hasScenarios || p.operationName != ""):
		return errors.New("-scenarios and -during stop or flood a store, so they do not work with -endpoints")
	case p.isOnlyExternal() && isSet["members"]:
		return errors.New("-members does not apply to an external store; list its members in -endpoints")
	case p.operationName != "" && (hasScenarios || slices.Contains(p.stores, storeSplit)):
		return errors.New("-during works neither with -scenarios nor with " + storeSplit)
	case p.members == 1 && slices.ContainsFunc(p.scenarios, func(s scenario) bool { return s.killsLeader }):
		return errors.New("the scenario killed-leader requires -members=3")
	case isSet["disk-mb"] && !p.limitsDisks():
		return errors.New("-disk-mb requires slow-disk, event-storm or runaway in -scenarios")
	case isSet["disk-iops"] && !slices.ContainsFunc(p.scenarios, func(s scenario) bool { return s.limitsWrites }):
		return errors.New("-disk-iops requires slow-disk in -scenarios")
	}
	return nil
}
