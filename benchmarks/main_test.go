//go:build linux

package main

import (
	"flag"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/benchmarks/mix"
	"github.com/pebbledash/pebbledash/benchmarks/record"
	"github.com/pebbledash/pebbledash/benchmarks/report"
	"github.com/pebbledash/pebbledash/benchmarks/workload"
)

func TestParse(t *testing.T) {
	p, mode, err := parse([]string{
		"compare", "-server=a=/x/a --flag=1", "-server", "b=/x/b", "-loads=put1k", "-shapes=2/3", "-turns=7",
	})
	require.NoError(t, err)
	require.Equal(t, "compare", mode)
	require.Equal(t, []peer{{name: "a", binary: "/x/a", args: []string{"--flag=1"}}, {name: "b", binary: "/x/b", args: []string{}}}, p.peers)
	require.Equal(t, "put1k", workload.Names(p.loads))
	require.Equal(t, []workload.Shape{{Conns: 2, Clients: 3}}, p.shapes)
	require.Equal(t, 7, p.turns)
	require.Equal(t, modes["compare"].measure, p.measure)

	p, mode, err = parse([]string{"-server=a=x/a"})
	require.NoError(t, err)
	require.True(t, filepath.IsAbs(p.peers[0].binary))
	require.Equal(t, "quick", mode)
	require.Len(t, p.shapes, 3)
	require.Equal(t, 1, p.members)
	require.Equal(t, workload.Loads, p.loads)

	p, _, err = parse([]string{"capacity", "-server=a=/x/a", "-members=5"})
	require.NoError(t, err)
	require.Equal(t, 5, p.members)

	for _, bad := range []string{
		"quick -server=a=b -keys=5", "pods -server=a=b -keys=0", "mix -server=a=b -nodes=1,x", "quick -server=a=b -fill=5", "backup -server=a=b -value=0", "backup -server=a=b -fill=5 -value=6", "pods -server=a=b -scatter", "", "slow", "quick", "-server=a", "-server=a=", "-server=a=b x", "-server=a=b -turns=0", "-server=a=b -loads=x",
		"quick -server=a=b -rounds=2", "compare -server=a=b -rounds=-1", "mix -server=a=b -share=0", "mix -server=a=b -share=-1",
		"mirror-copy -server=a=b",
	} {
		_, _, err := parse(strings.Fields(bad))
		require.Error(t, err, bad)
		require.NotErrorIs(t, err, flag.ErrHelp)
	}
}

func TestSchedule(t *testing.T) {
	servers := []string{"a", "b", "c"}
	require.Equal(t, [][]string{servers}, schedule(servers, 0))
	require.Equal(t, [][]string{{"a"}, {"b"}, {"c"}, {"b"}, {"c"}, {"a"}}, schedule(servers, 2))
}

// The steps of the quick mode must add up to less than five minutes.
func TestQuickModeDuration(t *testing.T) {
	const (
		peers            = 2
		shapes           = 3
		startsAndSettles = 5 * time.Second
	)
	quick := modes["quick"]
	turn := time.Duration(len(workload.Loads)*shapes)*(quick.warmup+quick.measure) + startsAndSettles
	require.Less(t, time.Duration(peers*quick.turns)*turn, 5*time.Minute)
}

func TestCommand(t *testing.T) {
	require.Equal(t, "benchmarks/run.sh compare -turns 3 -loads=put1k",
		command([]string{"compare", "-commit=1", "-server=a=/home/me/a", "-server", "b=/b", "-turns", "3", "-save=/home/me/results", "-loads=put1k"}))
}

func TestResultSet(t *testing.T) {
	results := &resultSet{peers: []peer{{name: "mine"}, {name: "third"}, {name: "theirs"}}}
	load := sheet{"put", "put, 256 B", "conns/clients", []*metric{serverCPU, rate}}
	// The machine is half as fast in the second repetition, which must not change the ratio.
	for _, slow := range []float64{1, 2} {
		results.add(load, "1/2", 0, sample{serverCPU: 10 * slow, rate: 5})
		results.add(load, "1/2", 2, sample{serverCPU: 40 * slow})
	}
	results.add(load, "8/64", 1, sample{serverCPU: 3})
	results.add(load, "8/64", 1, sample{})
	var text strings.Builder
	require.NoError(t, results.write(&text))
	require.Contains(t, text.String(), "put, 256 B")
	require.Regexp(t, `1/2 +mine +15.0 \(10.0-20.0\)`, text.String())
	require.Regexp(t, `theirs +60.0 \(40.0-80.0\)`, text.String())
	require.Regexp(t, `mine : theirs +0.25 `, text.String())
	require.NotContains(t, text.String(), "third : theirs", "third and theirs share no row")
	require.Regexp(t, `8/64 +third +3.00 +-`, text.String(), "a missing measurement must not be shown as zero")

	rows := results.records()
	require.Len(t, rows, 3)
	require.Equal(t, record.Row{
		Sheet: "put", Title: "put, 256 B", First: "conns/clients", Row: "1/2", Peer: "mine",
		Values: record.Values{"CPU µs/op": {10, 20}, "ops/s": {5, 5}},
	}, rows[0])
}

func TestCount(t *testing.T) {
	for n, want := range map[int]string{20: "20", 1000: "1k", 1500: "1.5k", 1234: "1234", 100_000: "100k", 1_000_000: "1M", 10_000_000: "10M"} {
		require.Equal(t, want, count(n))
	}
}

func TestWithOverrides(t *testing.T) {
	var names []string
	for _, p := range withOverrides([]peer{{name: "a"}, {name: "b", binary: "etcd"}}) {
		names = append(names, p.name)
		require.Equal(t, strings.HasSuffix(p.name, "-overrides"), p.overrides)
	}
	require.Equal(t, []string{"a", "b-overrides", "b"}, names)
}

// TestStoreKey checks that the keys are unique and cover all resources, even if only every n-th key is used.
func TestStoreKey(t *testing.T) {
	const keys = 20_000
	for _, scatter := range []bool{false, true} {
		for _, every := range []int{1, backupEvery} {
			seen := map[string]bool{}
			prefixes := map[string]bool{}
			for i := range keys {
				key := string(storeKey(i*every, scatter))
				seen[key] = true
				prefixes[key[:strings.LastIndex(key, "/")]] = true
			}
			require.Len(t, seen, keys, "%v %d", scatter, every)
			require.Len(t, prefixes, 100, "%v %d: families and namespaces", scatter, every)
		}
	}
	require.Equal(t, "/registry/events/namespace-1/00000000000000000101", string(storeKey(101, false)))
}

func TestMeetsMixSLO(t *testing.T) {
	report := func(write time.Duration, failures int) *mix.Report {
		return &mix.Report{Failures: failures, Latencies: map[mix.Kind][]time.Duration{mix.Write: {write}, mix.Restart: {time.Minute}}}
	}
	require.True(t, meetsMixSLO(report(mixMaxP99, 0)))
	require.False(t, meetsMixSLO(report(mixMaxP99+1, 0)))
	require.False(t, meetsMixSLO(report(1, 1)))
}

// The report's charts may refer only to columns that exist in the result tables.
func TestReportUsesExistingColumns(t *testing.T) {
	one := &plan{members: 1}
	three := &plan{members: 3}
	sheets := []sheet{
		totalsSheet(one), totalsSheet(three), fanoutSheet, backupSheet(one), podsSheet, choreSheet, compactionSheet, steadySheet,
		failoverSheet, mixSheet, mixKindSheet, mixMostSheet, apiReadSheet, apiCallSheet, quietSheet, capacitySheet,
	}
	for _, l := range workload.All() {
		sheets = append(sheets, loadSheet(one, l))
	}
	columns := map[string][]string{}
	for _, s := range sheets {
		for _, m := range s.columns {
			columns[s.name] = append(columns[s.name], m.title)
		}
		require.NotEmpty(t, report.Metrics(s.name), s.name)
	}
	for name, own := range columns {
		for _, m := range report.Metrics(name) {
			require.Contains(t, own, m, name)
		}
	}
	for _, g := range report.Headlines {
		if g.Sheet != report.OrdinarySheet { // The tests of kubemark check that one.
			require.Contains(t, columns[g.Sheet], g.Metric, g.Title)
		}
	}
}

func TestResultNames(t *testing.T) {
	for line, want := range map[string]string{
		"failover -members=3":           "failover",
		"failover -members=5":           "failover-5",
		"mirror-copy -defragmentations": "mirror-copy-defragmentations",
	} {
		p, mode, err := parse(append(strings.Fields(line), "-server=a=b", "-server=c=d"))
		require.NoError(t, err)
		require.Equal(t, want, resultName(p, mode))
	}
}

// Each command line that "run.sh all" uses must parse. The page of figures must name it.
func TestRunScriptCommandLines(t *testing.T) {
	script, err := os.ReadFile("run.sh")
	require.NoError(t, err)
	_, list, ok := strings.Cut(string(script), "for run in ")
	require.True(t, ok)
	list, _, ok = strings.Cut(list, "; do")
	require.True(t, ok)
	page, err := os.ReadFile("../docs/performance.md")
	require.NoError(t, err)
	for _, run := range regexp.MustCompile(`'[^']*'|[a-z]+`).FindAllString(list, -1) {
		run = strings.Trim(run, "'")
		_, _, err := parse(append(strings.Fields(run), "-server=a=b"))
		require.NoError(t, err, run)
		require.Contains(t, string(page), "`"+run+"`")
	}
}
