package mix

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/benchmarks/openloop"
)

// The rates for 100 nodes match those observed at a real kube-apiserver. Most rates are proportional to the
// number of nodes.
func TestRates(t *testing.T) {
	of := func(nodes int) map[Kind]float64 {
		m := map[Kind]float64{}
		for _, r := range rates(nodes) {
			require.Positive(t, r.perSecond, r.kind)
			m[r.kind] = r.perSecond
		}
		return m
	}
	hundred, thousand := of(100), of(1000)
	require.InDelta(t, 10, hundred[Renew], 0, "each node every ten seconds")
	require.InDelta(t, 5.0, hundred[Get], 0.1)
	require.InDelta(t, 2.0, hundred[Revision], 0.1)
	for kind := range hundred {
		if kind == Health || kind == Count {
			require.InDelta(t, hundred[kind], thousand[kind], 0, kind)
		} else {
			require.InDelta(t, 10*hundred[kind], thousand[kind], 1e-9, kind)
		}
	}
	require.InDelta(t, minPerSecond, of(1)[Revision], 0, "even an idle cluster reads revisions")

	// Every kind of request has a function that sends it.
	r := &run{cfg: Config{Nodes: 100, Measure: time.Second}}
	require.Len(t, r.kinds(), len(hundred))
	for kind := range hundred {
		require.NotNil(t, r.kinds()[kind], kind)
	}
}

func TestReport(t *testing.T) {
	r := &Report{Kinds: []KindReport{
		{Renew, []time.Duration{1, 5}}, {List, []time.Duration{100}}, {Get, []time.Duration{3}}, {Watched, []time.Duration{50}},
	}}
	require.Equal(t, []time.Duration{1, 3, 5}, r.NonListLatencies(), "lists and event deliveries are excluded")
	require.Equal(t, []time.Duration{3}, r.LatenciesOf(Get))
	require.Empty(t, r.LatenciesOf(Grant))
}

// Without a pod to delete no request is sent, so there is no latency to record.
func TestNothingToDelete(t *testing.T) {
	due := time.Now()
	recorder := openloop.NewRecorder(due, due.Add(1))
	r := &run{recorders: map[Kind]*openloop.Recorder{Delete: recorder}, cancel: func(err error) { t.Error(err) }}
	r.recordOutcome(t.Context(), Delete, due, r.delete(t.Context(), 0, due))
	require.Empty(t, recorder.Latencies())
}
