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

	// kubelet is kubeletHollow or kwokProgram.
	kubelet string

	// isTry is set if the cluster waits for the user, and gets no load.
	isTry bool
	// listeners are set for isTry, inside the network namespace.
	listeners *listeners

	// isOrdinary is set for the fixed load of ordinary.go.
	isOrdinary bool

	// isSearch is set if the load rises from nodes and rate by the factor growth, up to maxNodes and maxRate.
	isSearch        bool
	growth, maxRate float64
	maxNodes        int

	scenarios          []scenario
	diskMB, diskWrites int // what a limited disk takes in a second; 0 is no limit

	nodes, pods, members, turns, watchers int

	load, rate    float64
	steady        time.Duration
	operationName string // the name of the operation to run during the load, or ""; see the operations map

	name, dir    string // the run's name, and the directory in which its folder is created
	save, commit string
	keep         bool
	owner        int // the user ID that gets the files, or -1
}

const kubeletHollow = "hollow"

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
	stores := listFlag(f, "store", "a list of pebbledash, etcd, etcd+mirror, etcd-overrides (split etcds), released (Pebbledash's last release) and external;\n"+
		"both means pebbledash,etcd, and all adds etcd-overrides (default both; with -ordinary also released; external with -endpoints)")
	f.StringVar(&p.external.endpoints, "endpoints", "", "the URLs of a running store, which -store calls external")
	f.StringVar(&p.external.caFile, "cacert", "", "the CA certificate for -endpoints")
	f.StringVar(&p.external.certFile, "cert", "", "the client certificate for -endpoints")
	f.StringVar(&p.external.keyFile, "key", "", "the key of -cert")
	f.StringVar(&p.kubelet, "kubelet", "", "the nodes: hollow (kubemark's kubelets) or kwok (default hollow, or kwok with -try and -search)")
	f.BoolVar(&p.isTry, "try", false, "run no load: print a kubeconfig, wait for Ctrl-C, and then print what the store has cost")
	f.BoolVar(&p.isOrdinary, ordinaryName, false, "a fixed load like ClusterLoader2's: 50 nodes, 1500 pods, three members, three turns")
	wantsMirror := f.Bool(mirrorName, false, "run etcd with a mirror and, unless -try is set, also without; after the load undo a deletion, and promote the mirror")
	f.BoolVar(&p.isSearch, "search", false, "raise first -rate and then -nodes until an SLO breaks")
	f.Float64Var(&p.growth, "growth", 2, "multiplies the load in each step of -search")
	f.IntVar(&p.maxNodes, "max-nodes", maxKwokNodes, "the nodes at which -search ends")
	f.Float64Var(&p.maxRate, "max-rate", 2000, "the new pods a second at which -search ends")
	chosen := listFlag(f, "scenarios", "all, or a list of "+strings.Join(scenarioNames(), ", "))
	f.IntVar(&p.diskMB, "disk-mb", 0, "megabytes that each member's disk writes per second; with -scenarios only in slow-disk and the storms (default 5 there)")
	f.IntVar(&p.diskWrites, "disk-iops", 0, "writes that each member's disk takes per second; with -scenarios only in slow-disk (default 100 there)")
	f.Float64Var(&p.load, "load", min(float64(processors)/fullLoadProcessors, 1), "multiplies the rates of calls; the default follows the number of processors")
	f.IntVar(&p.nodes, "nodes", 0, "nodes (default 100 times -load; with kwok 500 times; 10 with -try, and 250 with -search)")
	f.IntVar(&p.pods, "pods", 0, "the initial number of pods; at most 100 per node (default 10 per node, or 1 with kwok)")
	f.IntVar(&p.members, "members", 0, "members of the store (default 1, or 3 with -scenarios)")
	f.IntVar(&p.turns, "turns", 1, "turns of each store; 3 with -ordinary")
	f.IntVar(&p.watchers, "watchers", 0, "the number of watchers that measure watch lag (default 50 times -load)")
	f.Float64Var(&p.rate, "rate", 0, "pods created per second; 0 means -pods/50, at least 2, but at most 10 times -load; 1 with -search")
	f.DurationVar(&p.steady, "for", 0, "how long the steady load or a scenario runs; 0 means 1s per 5 pods, limited to between 15s and 60s, 60s for a scenario,\nand 20s for a step of -search")
	f.StringVar(&p.operationName, "during", "", "an operation to run on the store during the load: "+strings.Join(slices.Sorted(maps.Keys(operations)), ", "))
	f.StringVar(&p.name, "name", "", "name of this run, and of its folder in -dir (default kubemark, ordinary, mirror, try or search)")
	f.StringVar(&p.dir, "dir", "data/kubemark", "the parent folder of all runs; must be on a disk")
	f.StringVar(&p.save, "save", "", "folder to keep the results in")
	f.StringVar(&p.commit, "commit", "unknown", "the commit to record in the results")
	f.BoolVar(&p.keep, "keep", false, "keep logs and data")
	f.IntVar(&p.owner, "owner", -1, "the ID of the user who gets the files of a run as root")
	if err := parseTyped(f, args); err != nil {
		return nil, err
	}
	if f.NArg() > 0 {
		return nil, fmt.Errorf("unexpected argument %q", f.Arg(0))
	}
	isSet := map[string]bool{}
	f.Visit(func(f *flag.Flag) { isSet[f.Name] = true })
	if err := cmp.Or(p.external.complete(), p.chooseStores(*stores, *wantsMirror), p.chooseScenarios(*chosen)); err != nil {
		return nil, err
	}
	p.setModeDefaults(isSet)
	if !p.isOrdinary {
		p.setDefaults(isSet)
	}
	return p, cmp.Or(p.checkMode(isSet), p.check(), p.checkCombinations(isSet))
}

func (p *plan) chooseStores(list string, wantsMirror bool) error {
	switch {
	case !wantsMirror:
	case list != "" && list != storeEtcd:
		return errors.New("-mirror takes only the store etcd")
	case p.isTry:
		list = storeMirrored
	default:
		list = storeMirrored + "," + storeEtcd
	}
	if list == "" && p.external.endpoints != "" {
		list = storeExternal
	}
	if list == "" && p.isTry {
		list = storePebbledash
	}
	if list == "" && p.isOrdinary {
		list = strings.Join([]string{storePebbledash, storeReleased, storeEtcd}, ",")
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

// setModeDefaults fills in the settings whose defaults depend on -ordinary, -try, -search and -scenarios.
func (p *plan) setModeDefaults(isSet map[string]bool) {
	name := "kubemark"
	kubelet := kubeletHollow
	switch {
	case p.isOrdinary:
		name = ordinaryName
		kubelet = kwokProgram
		p.nodes = ordinaryNodes
		p.pods = ordinaryPods
		p.rate = ordinaryRate
		p.members = 3
		p.steady = cmp.Or(p.steady, ordinarySteady)
		if !isSet["turns"] {
			p.turns = 3
		}
	case p.isTry:
		name = "try"
		kubelet = kwokProgram
	case p.isSearch:
		name = "search"
		kubelet = kwokProgram
		p.rate = cmp.Or(p.rate, 1)
		p.steady = cmp.Or(p.steady, 2*leaseInterval)
	case len(p.scenarios) > 0:
		if !isSet["disk-mb"] {
			p.diskMB = 5
		}
		if !isSet["disk-iops"] {
			p.diskWrites = 100
		}
	}
	if p.hasMirror() && !p.isTry {
		name = mirrorName
	}
	p.name = cmp.Or(p.name, name)
	p.kubelet = cmp.Or(p.kubelet, kubelet)
}

// setDefaults fills in the settings whose defaults depend on others.
func (p *plan) setDefaults(isSet map[string]bool) {
	nodes := int(100 * p.load)
	podsOfNode := 10
	if p.usesKwok() {
		nodes = int(500 * p.load)
		podsOfNode = 1
	}
	switch {
	case isSet["nodes"]:
	case p.isTry:
		p.nodes = 10
	case p.isSearch:
		p.nodes = min(250, p.maxNodes)
	default:
		p.nodes = max(nodes, (p.pods+podsPerNode-1)/podsPerNode)
	}
	if !isSet["pods"] {
		p.pods = podsOfNode * p.nodes
	}
	if !isSet["watchers"] {
		p.watchers = int(50 * p.load)
	}
	members := 1
	steady := min(max(time.Duration(p.pods)*time.Second/5, 15*time.Second), time.Minute)
	if len(p.scenarios) > 0 {
		// A node turns NotReady only after 50 s.
		members = 3
		steady = time.Minute
	}
	if !isSet["members"] {
		p.members = members
	}
	p.steady = cmp.Or(p.steady, steady)
	p.rate = cmp.Or(p.rate, min(max(float64(p.pods)/50, 2), 10*p.load))
}

func (p *plan) usesKwok() bool { return p.kubelet == kwokProgram }

// isPlainLoad reports whether each turn measures one load from its start to its end.
func (p *plan) isPlainLoad() bool { return !p.isTry && !p.isSearch && len(p.scenarios) == 0 }

// hasConsole reports whether the store's members serve the console and the operators' API.
func (p *plan) hasConsole() bool { return p.isTry && p.stores[0] == storePebbledash }

// hasMirror reports whether one of the stores has a mirror.
func (p *plan) hasMirror() bool { return slices.Contains(p.stores, storeMirrored) }

// nodeProgram names the program that plays the nodes.
func (p *plan) nodeProgram() string {
	switch {
	case p.usesKwok():
		return kwokProgram
	case p.binaries[hollowNodes] == "" && p.binaries[kubemarkProgram] != "":
		return kubemarkProgram
	default:
		return hollowNodes
	}
}

// constantLimits returns the bytes and the writes that a disk takes in a second outside scenarios. 0 is no limit.
func (p *plan) constantLimits() (bytes, writes int) {
	if len(p.scenarios) > 0 {
		return 0, 0
	}
	return p.diskMB * 1e6, p.diskWrites
}

func (p *plan) hasConstantLimits() bool {
	bytes, writes := p.constantLimits()
	return bytes > 0 || writes > 0
}

func (p *plan) limitsDisks() bool {
	return p.hasConstantLimits() || slices.ContainsFunc(p.scenarios, func(s scenario) bool { return s.limitsBytes })
}

func (p *plan) isOnlyExternal() bool { return slices.Equal(p.stores, []string{storeExternal}) }

// missingPrograms returns the programs that the run needs, and whose paths it lacks.
func (p *plan) missingPrograms() []string {
	names := []string{"kube-apiserver", "kube-controller-manager", "kube-scheduler", p.nodeProgram()}
	for _, store := range p.stores {
		names = append(names, programOf[store])
	}
	if p.hasMirror() {
		names = append(names, storePebbledash)
	}
	if p.operationName != "" {
		names = append(names, "etcdctl", "etcdutl")
	}
	slices.Sort(names)
	return slices.DeleteFunc(slices.Compact(names), func(name string) bool { return name == "" || p.binaries[name] != "" })
}
