package mix

import (
	"slices"
	"time"
)

// Report holds the results of a run. Its latencies exclude the warmup.
type Report struct {
	Kinds []KindReport
	// Refused counts the requests that failed with "too many requests", and the lists whose revision was compacted.
	Refused int
	// Unanswered counts the requests that timed out.
	Unanswered int
	// Missing counts the watch events that did not arrive.
	Missing int
}

// KindReport holds the results of one kind of request.
type KindReport struct {
	Kind Kind
	// Latencies are sorted, and measured from the time at which each request was due.
	Latencies []time.Duration
}

// NonListLatencies returns the sorted latencies of all requests except lists.
func (r *Report) NonListLatencies() []time.Duration {
	var all []time.Duration
	for _, k := range r.Kinds {
		if k.Kind != List && k.Kind != Watched {
			all = append(all, k.Latencies...)
		}
	}
	slices.Sort(all)
	return all
}

// LatenciesOf returns the latencies of one kind of request.
func (r *Report) LatenciesOf(k Kind) []time.Duration {
	for _, one := range r.Kinds {
		if one.Kind == k {
			return one.Latencies
		}
	}
	return nil
}
