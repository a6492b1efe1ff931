package report

import (
	"math"
	"slices"

	"github.com/pebbledash/pebbledash/benchmarks/record"
	"github.com/pebbledash/pebbledash/benchmarks/stats"
)

// Goal is a performance target.
type Goal struct {
	Title string
	// Modes lists the benchmark modes that measure the goal. Only the latest result among these modes counts.
	Modes []string
	// These fields select one number in the results: Sheet is the table, Row the row, Peer the server, and Metric the
	// column.
	Sheet, Row, Peer, Metric string
	// Bound is the limit that the measurement must meet. By default it is an upper limit, relative to a baseline: 0.5
	// means "at most half of the baseline".
	Bound float64
	// AtLeast is set if the goal's Bound is a lower limit instead of an upper limit.
	AtLeast bool
	// Absolute applies Bound to the measurement itself, without dividing it by a baseline.
	Absolute bool
	// BaselineRow is the name of the baseline row: the server is compared with its own result in that row. If the
	// field is empty, the baseline is the result of the server named "etcd".
	BaselineRow string
}

const pebbledashPeer = "pebbledash"

// singleMemberModes lists the benchmark modes that measure a single member.
var singleMemberModes = []string{"full", "quick"}

// Goals lists all goals.
var Goals = []Goal{
	{"CPU of a write among 150,000 pods, one member", []string{"pods"}, "pods", "1", pebbledashPeer, "CPU µs/op", 0.3, false, false, ""},
	{"the same, three members", []string{"pods"}, "pods", "3", pebbledashPeer, "CPU µs/op", 0.45, false, false, ""},
	{"CPU of a list of their keys", []string{"pods"}, "chores", "1, list of keys", pebbledashPeer, "CPU s", 1, false, false, ""},
	{"CPU of a compaction, with the history", []string{"pods"}, "chores", "1, compaction", pebbledashPeer, "CPU s", 2, false, false, ""},
	{"time to list them in pages, one member", []string{"pods"}, "chores", "1, list in pages", pebbledashPeer, "took s", 0.4, false, false, ""},
	{"time to list them in pages, three members", []string{"pods"}, "chores", "3, list in pages", pebbledashPeer, "took s", 0.4, false, false, ""},
	{"p50 of a GET through kube-apiserver, one member, ms", []string{"apiserver"}, "apiserver-reads", "1, GET", pebbledashPeer, "p50 ms", 2, false, true, ""},
	{"p99 of a GET through kube-apiserver, one member, ms", []string{"apiserver"}, "apiserver-reads", "1, GET", pebbledashPeer, "p99 ms", 6, false, true, ""},
	{"p50 of a LIST through kube-apiserver, one member, ms", []string{"apiserver"}, "apiserver-reads", "1, LIST", pebbledashPeer, "p50 ms", 2, false, true, ""},
	{"p99 of a LIST through kube-apiserver, one member, ms", []string{"apiserver"}, "apiserver-reads", "1, LIST", pebbledashPeer, "p99 ms", 6, false, true, ""},
	{"p50 of a GET through kube-apiserver, three members, ms", []string{"apiserver"}, "apiserver-reads", "3, GET", pebbledashPeer, "p50 ms", 3, false, true, ""},
	{"p99 of a GET through kube-apiserver, three members, ms", []string{"apiserver"}, "apiserver-reads", "3, GET", pebbledashPeer, "p99 ms", 10, false, true, ""},
	{"p50 of a LIST through kube-apiserver, three members, ms", []string{"apiserver"}, "apiserver-reads", "3, LIST", pebbledashPeer, "p50 ms", 3, false, true, ""},
	{"p99 of a LIST through kube-apiserver, three members, ms", []string{"apiserver"}, "apiserver-reads", "3, LIST", pebbledashPeer, "p99 ms", 10, false, true, ""},
	{"CPU for an API call, 200 a second", []string{"apiserver"}, "apiserver-calls", "1", pebbledashPeer, "CPU µs/op", 0.5, false, false, ""},
	{"CPU of a Kubernetes txn, 64 clients", singleMemberModes, "txn1k", "8/64", pebbledashPeer, "CPU µs/op", 0.3, false, false, ""},
	{"CPU of a Kubernetes txn, 512 clients", singleMemberModes, "txn1k", "32/512", pebbledashPeer, "CPU µs/op", 0.3, false, false, ""},
	{"CPU of a put with four raft groups", []string{"growth"}, "growth-groups", "4", pebbledashPeer, "put CPU µs/op", 1.15, false, false, "1"},
	{"CPU of a put of 10 KiB", []string{"growth"}, "growth-bytes", "10240", pebbledashPeer, "put CPU µs/op", 0.8, false, false, ""},
	{"CPU of a put of 100 KiB", []string{"growth"}, "growth-bytes", "102400", pebbledashPeer, "put CPU µs/op", 0.8, false, false, ""},
	{"CPU of a put of 1 MiB", []string{"growth"}, "growth-bytes", "1048576", pebbledashPeer, "put CPU µs/op", 0.8, false, false, ""},
	{"most nodes with a p99 of 100 ms", []string{"mix"}, "mix-most", "3", pebbledashPeer, "nodes", 2.2, true, false, ""},
	{"CPU of a linearizable get, 64 clients", singleMemberModes, "get1k", "8/64", pebbledashPeer, "CPU µs/op", 0.35, false, false, ""},
	{"CPU of a linearizable get, 512 clients", singleMemberModes, "get1k", "32/512", pebbledashPeer, "CPU µs/op", 0.35, false, false, ""},
	{"list of 100k × 1 KiB as a stream, time", []string{"lists"}, "lists", "100k × 1 KiB, stream", pebbledashPeer, "list ms", 0.4, false, false, ""},
	{"list of 100k × 1 KiB, memory above idle", []string{"lists"}, "lists", "100k × 1 KiB, whole", pebbledashPeer, "above idle MiB", 0.3, false, false, ""},
	{"the same in pages of 500, time", []string{"lists"}, "lists", "100k × 1 KiB, pages", pebbledashPeer, "list ms", 0.3, false, false, ""},
	{"CPU of an event, 100 watchers, 100 puts a second", []string{"fanout"}, "fanout", "100, 100/s", pebbledashPeer, "CPU µs/event", 0.4, false, false, ""},
	{"CPU of an event, 100 watchers, 300 puts a second", []string{"fanout"}, "fanout", "100, 300/s", pebbledashPeer, "CPU µs/event", 0.4, false, false, ""},
	{"CPU of an event, 100 watchers, 1,000 puts a second", []string{"fanout"}, "fanout", "100, 1000/s", pebbledashPeer, "CPU µs/event", 0.4, false, false, ""},
	{"CPU of an event, 1,000 watchers, 100 puts a second", []string{"fanout"}, "fanout", "1000, 100/s", pebbledashPeer, "CPU µs/event", 0.4, false, false, ""},
	{"CPU of an event, 1,000 watchers, 300 puts a second", []string{"fanout"}, "fanout", "1000, 300/s", pebbledashPeer, "CPU µs/event", 0.4, false, false, ""},
	{"CPU of an event, 1,000 watchers, 1,000 puts a second", []string{"fanout"}, "fanout", "1000, 1000/s", pebbledashPeer, "CPU µs/event", 0.3, false, false, ""},
	{"worst put beside a compaction of 1M versions", []string{"compaction"}, "compaction", "1M versions", pebbledashPeer, "worst ms", 0.1, false, false, ""},
	{"bytes written per byte put, compacting, random values", []string{"compaction"}, "steady", "random", pebbledashPeer, "written B/B", 0.5, false, false, ""},
	{"the same, values like Kubernetes'", []string{"compaction"}, "steady", "like Kubernetes'", pebbledashPeer, "written B/B", 0.5, false, false, ""},
	{"next write after kill -9 of the leader, median", []string{"failover"}, "failover", "20", pebbledashPeer, "next write ms", 1, false, false, ""},
	{"the same, worst of 20", []string{"failover"}, "failover", "20", pebbledashPeer, "worst ms", 1, false, false, ""},
	{"finding a text that all 100,000 pods have, worst ms", []string{"console"}, "console", "find a text in all", pebbledashPeer, "worst ms", 1000, false, true, ""},
	{"the console's changes in all namespaces, 100,000 pods, median ms", []string{"console"}, "console", "what changed at all", pebbledashPeer, "first answer ms", 300, false, true, ""},
	{"memory for them, MiB", []string{"console"}, "console", "what changed at all", pebbledashPeer, "above idle MiB", 50, false, true, ""},
}

// measure returns the goal's values in f, one per repetition. It returns nil if f does not measure the goal.
func (g Goal) measure(f *record.File) []float64 {
	if !slices.Contains(g.Modes, f.Mode) {
		return nil
	}
	var values, baseline []float64
	for _, r := range f.Rows {
		switch {
		case r.Sheet != g.Sheet:
		case r.Row == g.Row && r.Peer == g.Peer:
			values = r.Values[g.Metric]
		case g.BaselineRow == "" && r.Row == g.Row && r.Peer == "etcd", r.Row == g.BaselineRow && r.Peer == g.Peer && g.BaselineRow != "":
			baseline = r.Values[g.Metric]
		}
	}
	if g.Absolute {
		return finite(values)
	}
	return finite(stats.Ratios(values, baseline))
}

func finite(xs []float64) []float64 {
	return slices.DeleteFunc(slices.Clone(xs), func(x float64) bool { return math.IsNaN(x) || math.IsInf(x, 0) })
}
