//go:build linux

package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pebbledash/pebbledash/benchmarks/process"
	"github.com/pebbledash/pebbledash/benchmarks/workload"
)

// peer is one of the server programs that a benchmark compares.
type peer struct {
	name, binary string
	args         []string
	// overrides is set if events, leases and pods each have a separate cluster, as with kube-apiserver's
	// --etcd-servers-overrides.
	overrides bool
}

// plan holds the settings of a run.
type plan struct {
	peers  []peer
	loads  []workload.Load
	shapes []workload.Shape
	// members is the cluster size for each of the compared servers.
	members int

	turns           int
	warmup, measure time.Duration
	// rounds is the number of rounds in the "compare" benchmark. Each round measures the servers one after another. If
	// rounds is 0, the benchmark measures all servers at the same time.
	rounds int

	// fill is the total size in bytes of the values that the backup benchmark writes to the store.
	fill int64
	// value is the size of each value.
	value int64
	// scatter is set if the keys are written in random order.
	scatter bool
	// isDefragOnly leaves out the other rows of the mode "mirror-copy".
	isDefragOnly bool
	// keys is the maximum number of keys in the modes "pods", "capacity", "bulk" and "mirror-copy".
	keys int
	// minKeys is the number of keys that the mode "bulk" starts with.
	minKeys int
	// deleteMethods lists the kinds of deletion that the mode "bulk" measures.
	deleteMethods []deleteMethod
	// watchers restricts the mode "fanout" to the loads with this many watchers. If it is 0, all loads run.
	watchers int
	// revisions is the number of versions that the mode "compaction" writes and then compacts.
	revisions int
	// puts is the number of Put requests with which the "compaction" benchmark measures write amplification.
	puts int
	// kills is the number of times that the leader is killed.
	kills int
	// nodes lists the numbers of Kubernetes nodes that the "mix" benchmark simulates.
	nodes []int
	// shares lists the parts of the nodes' full request rate that the "mix" benchmark sends.
	shares []float64
	// isEncrypted makes the values of that benchmark random.
	isEncrypted bool
	// memoryMiB, if not 0, limits the memory of each member in the modes "mix" and "pods".
	memoryMiB int64
	// plot is the file for a chart of the first server's last run in those modes, or "".
	plot string
	// overrides is set to measure etcd a second time, with separate clusters for events, leases and pods.
	overrides bool

	// kubeAPIServer is the path of the kube-apiserver binary.
	kubeAPIServer string

	dir      string // where data directories are made
	profiles string // the folder for CPU profiles, or "" to take none
	save     string // the folder for the results, or "" to save none
	commit   string
}

// mode is one benchmark: the function that measures the servers, and its default settings.
type mode struct {
	// run is the function that measures each server once. It gets one turn per server.
	run func(ctx context.Context, turns []*turn) error
	plan
}

const (
	quickMode   = "quick"
	compareMode = "compare"
)

var modes = map[string]mode{
	quickMode: {inTurn(runLoads), plan{
		turns: 3, warmup: 500 * time.Millisecond, measure: 2 * time.Second,
		members: 1, loads: workload.Loads, shapes: defaultShapes,
	}},
	compareMode: {runCompare, plan{
		turns: 12, warmup: 500 * time.Millisecond, measure: 2 * time.Second,
		members: 1, loads: workload.Loads, shapes: defaultShapes[:2],
	}},
	"quiet":      {inTurn(runQuiet), plan{turns: 1, warmup: time.Second, measure: 8 * time.Second, members: 3}},
	"fanout":     {inTurn(runFanouts), plan{turns: 3, warmup: time.Second, measure: 3 * time.Second, members: 1}},
	"apiserver":  {inTurn(runAPIServer), plan{turns: 3, warmup: 3 * time.Second, measure: 12 * time.Second, members: 1}},
	"backup":     {inTurn(runBackups), plan{turns: 1, measure: time.Second, members: 1, fill: 1 << 30, value: 1 << 10}},
	"pods":       {inTurn(runPods), plan{turns: 1, warmup: 2 * time.Second, measure: time.Minute, members: 1, keys: 150_000}},
	"capacity":   {inTurn(runCapacity), plan{turns: 1, warmup: 3 * time.Second, measure: 20 * time.Second, members: 3, keys: 20_000}},
	"bulk":       {inTurn(runBulk), plan{turns: 1, measure: 5 * time.Second, members: 1, keys: 1_000_000, minKeys: 10_000, deleteMethods: allDeleteMethods}},
	"compaction": {inTurn(runCompaction), plan{turns: 1, measure: 10 * time.Second, members: 1, revisions: 1_000_000, puts: 200_000}},
	"failover":   {inTurn(runFailover), plan{turns: 1, measure: 1, members: 3, kills: 20}},
	"mix": {inTurn(runMix), plan{
		turns: 1, warmup: 4 * time.Second, measure: time.Minute, members: 1, nodes: []int{5000}, shares: []float64{1},
	}},
	copyMode: {runCopies, plan{turns: 1, measure: 20 * time.Second, members: 3, keys: 210_000}},
}

// modeNames returns the names of all modes, separated by commas.
func modeNames() string {
	return strings.Join(slices.Sorted(maps.Keys(modes)), ", ")
}

var defaultShapes = []workload.Shape{{Conns: 1, Clients: 1}, {Conns: 8, Clients: 64}, {Conns: 32, Clients: 512}}

// parse parses the command line: an optional mode, followed by flags.
func parse(args []string) (p *plan, name string, err error) {
	name = quickMode
	if len(args) > 0 && !strings.HasPrefix(args[0], "-") {
		name, args = args[0], args[1:]
	}
	chosen, ok := modes[name]
	if !ok {
		return nil, "", fmt.Errorf("unknown mode %q; the modes are %s", name, modeNames())
	}
	defaults := chosen.plan
	p = &chosen.plan
	flags := flag.NewFlagSet("benchmarks ["+strings.ReplaceAll(modeNames(), ", ", "|")+"]", flag.ContinueOnError)
	p.addFlags(flags)
	if err := flags.Parse(args); err != nil {
		return nil, "", err
	}
	switch {
	case flags.NArg() > 0:
		return nil, "", fmt.Errorf("unexpected arguments %q", flags.Args())
	case len(p.peers) == 0:
		return nil, "", errors.New("at least one -server is required")
	case name == copyMode && len(p.peers) < 2:
		return nil, "", errors.New("the mode mirror-copy needs a -server for the mirror, and then one for its source")
	case p.members < 1 || p.turns < 1 || p.measure <= 0 || p.warmup < 0:
		return nil, "", errors.New("-members, -turns and -measure must be positive, and -warmup must not be negative")
	}
	if err := p.checkModeFlags(&defaults, name); err != nil {
		return nil, "", err
	}
	if p.overrides {
		p.peers = withOverrides(p.peers)
	}
	return p, name, nil
}

// checkModeFlags checks the mode-specific flags. A flag applies to a mode if the mode has a default for it.
func (p *plan) checkModeFlags(defaults *plan, mode string) error {
	for _, f := range []struct {
		name      string
		used, set bool
	}{
		{"fill", defaults.fill > 0, p.fill > 0},
		{"value", defaults.value > 0, p.value > 0},
		{"scatter", defaults.fill > 0, defaults.fill > 0 || p.scatter},
		{"keys", defaults.keys > 0, p.keys > 0},
		{"least-keys", defaults.minKeys > 0, p.minKeys > 0},
		{"ways", defaults.deleteMethods != nil, p.deleteMethods != nil},
		{"share", defaults.shares != nil, p.shares != nil},
		{"encrypted", defaults.shares != nil, defaults.shares != nil || p.isEncrypted},
		{"defragmentations", mode == copyMode, mode == copyMode || p.isDefragOnly},
		{"kills", defaults.kills > 0, p.kills > 0},
		{"revisions", defaults.revisions > 0, p.revisions > 0},
		{"puts", defaults.puts > 0, p.puts > 0},
		{"rounds", mode == compareMode && p.rounds != 0, p.rounds > 0},
	} {
		if f.set && !f.used {
			return fmt.Errorf("-%s cannot be used in mode %s", f.name, mode)
		}
		if f.used && !f.set {
			return fmt.Errorf("-%s must be positive", f.name)
		}
	}
	if p.fill < p.value {
		return errors.New("-fill must be at least as large as -value")
	}
	return nil
}

func (p *plan) addFlags(flags *flag.FlagSet) {
	flags.Func("server", "`name=program args...` to measure; may be repeated; the others are compared with the last", p.addPeer)
	flags.Func("loads", "`names` of loads, of "+workload.Names(workload.All()), func(s string) (err error) {
		p.loads, err = workload.ParseLoads(s)
		return err
	})
	flags.Func("shapes", "`connections/clients`,..., followed by @leader to connect only to the leader", func(s string) (err error) {
		p.shapes, err = workload.ParseShapes(s)
		return err
	})
	flags.Func("nodes", "`sizes` of clusters in mix, ascending and separated by commas", func(s string) error {
		p.nodes = nil
		for word := range strings.SplitSeq(s, ",") {
			n, err := strconv.Atoi(word)
			if err != nil || n < 1 {
				return fmt.Errorf("%q is not a valid number of nodes", word)
			}
			p.nodes = append(p.nodes, n)
		}
		return nil
	})
	flags.Func("share", "the `parts` of the nodes' full request rate that mix sends, ascending and separated by commas (default 1)", func(s string) error {
		p.shares = nil
		for word := range strings.SplitSeq(s, ",") {
			share, err := strconv.ParseFloat(word, 64)
			if err != nil || share <= 0 {
				return fmt.Errorf("%q is not a positive number", word)
			}
			p.shares = append(p.shares, share)
		}
		return nil
	})
	flags.BoolVar(&p.isEncrypted, "encrypted", false, "in mix, write values that do not compress")
	flags.Int64Var(&p.memoryMiB, "memory-mib", 0, "in mix and pods, run each member in a cgroup with this much memory (as root)")
	flags.StringVar(&p.plot, "plot", "", "in mix and pods, the SVG `file` for a chart of the first server's last run")
	flags.BoolVar(&p.overrides, "overrides", p.overrides, "in mix, also measure etcd with separate clusters for events, leases and pods")
	flags.IntVar(&p.members, "members", p.members, "the number of members of each server")
	flags.Int64Var(&p.fill, "fill", p.fill, "the total bytes of values for backup")
	flags.Int64Var(&p.value, "value", p.value, "the bytes of each value for backup")
	flags.BoolVar(&p.scatter, "scatter", p.scatter, "put the keys for backup in random order")
	flags.IntVar(&p.keys, "keys", p.keys, "the greatest number of keys in pods, capacity, bulk and mirror-copy")
	flags.BoolVar(&p.isDefragOnly, "defragmentations", false, "in mirror-copy, measure only the defragmentations during a snapshot")
	flags.IntVar(&p.minKeys, "least-keys", p.minKeys, "the number of keys in the first step of bulk; each further step has ten times as many")
	flags.Func("ways", "`names` of ways in which bulk deletes keys, of "+workload.NamesOf(allDeleteMethods, deleteMethod.flag), func(s string) (err error) {
		p.deleteMethods, err = workload.Pick("way", allDeleteMethods, deleteMethod.flag, s)
		return err
	})
	flags.IntVar(&p.watchers, "watchers", 0, "run only the rows of fanout with this `number` of watchers")
	flags.IntVar(&p.revisions, "revisions", p.revisions, "the number of versions to compact in the mode compaction")
	flags.IntVar(&p.puts, "puts", p.puts, "the number of puts with which compaction measures write amplification")
	flags.IntVar(&p.kills, "kills", p.kills, "how often failover kills the leader")
	flags.IntVar(&p.turns, "turns", p.turns, "how many times each server is measured")
	flags.IntVar(&p.rounds, "rounds", 0, "in compare, load one server at a time, this `number` of times in each turn")
	flags.DurationVar(&p.warmup, "warmup", p.warmup, "how long a load runs before it is measured")
	flags.DurationVar(&p.measure, "measure", p.measure, "how long each load is measured")
	flags.StringVar(&p.kubeAPIServer, "kube-apiserver", "kube-apiserver", "the `program` that the mode apiserver starts")
	flags.StringVar(&p.dir, "dir", os.TempDir(), "where data directories are made; must be on a disk")
	flags.StringVar(&p.profiles, "profiles", "", "the directory for a CPU profile of each measurement; profiling distorts the results")
	flags.StringVar(&p.save, "save", "", "the directory in which to save the results, as text and as input for make bench-report")
	flags.StringVar(&p.commit, "commit", "unknown", "the commit to record in the results")
}

func (p *plan) addPeer(text string) error {
	name, command, ok := strings.Cut(text, "=")
	words := strings.Fields(command)
	if !ok || name == "" || len(words) == 0 {
		return errors.New("want name=program")
	}
	var err error
	if strings.Contains(words[0], "/") {
		words[0], err = filepath.Abs(words[0]) // The server runs in another working directory.
	}
	p.peers = append(p.peers, peer{name: name, binary: words[0], args: words[1:]})
	return err
}

// withOverrides adds a second entry before each etcd, which imitates kube-apiserver's --etcd-servers-overrides.
func withOverrides(peers []peer) (all []peer) {
	for _, p := range peers {
		if process.IsEtcd(p.binary) {
			all = append(all, peer{name: p.name + "-overrides", binary: p.binary, args: p.args, overrides: true})
		}
		all = append(all, p)
	}
	return all
}
