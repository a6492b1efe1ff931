package mix

import "time"

// Kind is a kind of request.
type Kind string

// The kinds of request.
const (
	// Write stands for all writes. They are also recorded under the name of their resource.
	Write    Kind = "all writes"
	Expiry   Kind = "expiry of 1,000 events"
	Revision Kind = "current revision"
	Count    Kind = "count of events"
	Compact  Kind = "compaction"
	// Watched lasts from the time at which a write was due until its event arrives.
	Watched Kind = "event delivered"
	// Restart stands for all the lists of a kube-apiserver that starts.
	Restart Kind = "first lists"
)

// Kinds lists all kinds.
var Kinds = []Kind{Write, Leases, Nodes, Pods, Events, Expiry, Revision, Count, Compact, Watched, Restart}

// Report holds the results of a run.
type Report struct {
	// Latencies are sorted, and measured from the time at which each request was due. They exclude the warmup.
	Latencies map[Kind][]time.Duration
	// Failures counts the failed requests, and the watches that have failed or lack events.
	Failures     int
	FirstFailure error
}
