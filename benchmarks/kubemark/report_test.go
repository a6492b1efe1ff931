//go:build linux

package main

import (
	"bytes"
	"encoding/xml"
	"errors"
	"math"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/benchmarks/about"
	"github.com/pebbledash/pebbledash/benchmarks/kubemark/exposition"
	"github.com/pebbledash/pebbledash/benchmarks/process"
)

func aResult(scale float64) *result {
	h := exposition.Histogram{Buckets: map[float64]float64{0.1: 90, 1: 100, math.Inf(1): 100}}
	requests := map[string]exposition.Histogram{"POST\tpods\tresource": h}
	return &result{
		took: time.Second, storeUsed: process.Usage{CPU: time.Duration(10 * scale * float64(time.Second))},
		fillIdle: 0.5, steadyIdle: 0.5,
		requests: requests, sli: requests,
		storage:       map[string]exposition.Histogram{"create pods": h},
		callLatencies: map[string][]time.Duration{"create pods": {time.Second, 2 * time.Second}},
		startup:       []time.Duration{time.Second, 7 * time.Second}, lag: []time.Duration{time.Millisecond},
		fillStartup: []time.Duration{time.Second},
		groups:      map[string]float64{"pods": 3},
		failures:    map[string]int{"create pods: 500 <no>": 2},
		series:      []seriesPoint{{at: time.Second, storeCores: 0.5, pods: 10}, {at: 2 * time.Second, storeCores: 1, pods: 20}},
	}
}

func aReport() *report {
	return &report{
		plan:    &plan{stores: []string{"pebbledash", "etcd"}, nodes: 5, pods: 20},
		about:   &about.About{Rows: [][2]string{{"commit", "abc"}}},
		results: map[string][]*result{"pebbledash": {aResult(1), aResult(1)}, "etcd": {aResult(2), aResult(4)}},
	}
}

func TestReport(t *testing.T) {
	var out bytes.Buffer
	require.NoError(t, aReport().write(&out))
	text := regexp.MustCompile(` +`).ReplaceAllString(out.String(), " ")
	for _, want := range []string{
		"commit abc\n",
		// The ratios are computed for each repetition: 10/20 and 10/40.
		" store CPU s/s 10.0 30.0 (20.0-40.0) 0.38 (0.25-0.50)\n",
		" store CPU µs/request 100000 300000 (200000-400000) 0.38 (0.25-0.50)\n",
		" calls of the load that failed 0.00 0.00 -\n",
		" pod start p99 s 7.00 7.00 1.00\n",
		" the same before the steady load 1.00 1.00 1.00\n",
		" changes 1 s 0.91 s kept POST pods 0.91 s kept POST pods\n",
		" start of a pod 5 s 7 s broken 1.4 times over of 4 pods",
		" POST pods 200 55.6 910 200 55.6 910\n",
		" etcd 4 create pods: 500 <no>\n",
	} {
		require.Contains(t, text, want)
	}
}

// TestNothingMeasured checks that a missing measurement is not shown as zero.
func TestNothingMeasured(t *testing.T) {
	require.True(t, math.IsNaN(seconds(nil, 0.99)))
	require.InDelta(t, 2, seconds([]time.Duration{time.Second, 2 * time.Second}, 0.99), 0)
	require.True(t, math.IsNaN(perCall(time.Second, 0)))
	require.InDelta(t, 5e5, perCall(time.Second, 2), 0)

	r := aReport()
	for _, turn := range r.results["etcd"] {
		turn.callLatencies = nil
		turn.lag = nil
		turn.storage = nil
	}
	var out bytes.Buffer
	require.NoError(t, r.write(&out))
	require.Regexp(t, `create pods +4 +1000 +2000 +0 +- +-\n`, out.String())
	require.Regexp(t, `watch lag p99 ms +1.00 +- +-\n`, out.String())
	require.Regexp(t, `store CPU µs/request +100000 +- +-\n`, out.String())
}

func TestReportOfSteps(t *testing.T) {
	r := aReport()
	r.plan.operationName = "grow"
	r.results["etcd"][1].steps = []step{{"m2 starts", 500 * time.Millisecond, 3}}
	var out bytes.Buffer
	require.NoError(t, r.writeSteps(&out))
	require.Regexp(t, `etcd +turn 2 +m2 starts +0.5 +3\n`, out.String())
}

// TestSteps checks that each failed call is attributed to the right step. It records failures before, during,
// between and after the steps.
func TestSteps(t *testing.T) {
	turn := &turn{callStats: newCallStats(), result: &result{}}
	fail := func() error {
		turn.callStats.add("get", 0, errors.New("no"))
		return nil
	}
	_ = fail()
	require.NoError(t, turn.step("one", fail))
	_ = fail()
	require.ErrorContains(t, turn.step("two", func() error { return errors.New("why") }), "two: why")
	_ = fail()
	turn.settleFailures()
	require.Len(t, turn.result.steps, 2)
	require.Equal(t, 2, turn.result.steps[0].failed)
	require.Equal(t, 1, turn.result.steps[1].failed)
}

// TestPage checks that every drawing is well formed.
func TestPage(t *testing.T) {
	var out bytes.Buffer
	require.NoError(t, aReport().page(&out, "<text>"))
	require.Contains(t, out.String(), "&lt;text&gt;")
	require.NotContains(t, out.String(), "NaN")
	require.NotContains(t, out.String(), "Inf")
	drawings := regexp.MustCompile(`(?s)<svg.*?</svg>`).FindAllString(out.String(), -1)
	require.Len(t, drawings, 4+2+len(plots))
	for _, drawing := range drawings {
		require.NoError(t, xml.Unmarshal([]byte(drawing), &struct{ XMLName xml.Name }{}), drawing)
	}
}

func TestSpark(t *testing.T) {
	require.Equal(t, "▁▄█", spark([]float64{0, 1, 2}, 80))
	require.Equal(t, "▃█", spark([]float64{0, 1, 1, 2}, 2))
	require.Empty(t, spark(nil, 10))
}

func TestBar(t *testing.T) {
	require.Equal(t, "["+strings.Repeat("#", 12)+strings.Repeat(".", 12)+"]  50 %", bar(1, 2))
	require.Contains(t, bar(3, 2), "100 %")
	require.Contains(t, bar(0, 0), "0 %")
}

func TestSentAt(t *testing.T) {
	at, ok := sentAt([]byte(`{"object":{"data":{"filler":"x","sent":"1700000000000000001"}}}`))
	require.True(t, ok)
	require.Equal(t, int64(1700000000000000001), at.UnixNano())
	_, ok = sentAt([]byte(`{"sent":""}`))
	require.False(t, ok)
}

// TestPodWatcher follows one pod that runs and is deleted, and one that is deleted before it runs.
func TestPodWatcher(t *testing.T) {
	w := newPodWatcher()
	now := time.Now()
	note := func(kind, uid, phase string, after time.Duration) {
		w.handleEvent(kind, aPod(uid, phase), now.Add(after))
	}
	note("ADDED", "a", "Pending", 0)
	note("ADDED", "b", "Pending", time.Second)
	note("MODIFIED", "a", "Pending", time.Second)
	note("MODIFIED", "a", "Running", 3*time.Second)
	note("MODIFIED", "a", "Running", 4*time.Second)
	require.EqualValues(t, 1, w.running.Load())
	note("DELETED", "a", "Running", 5*time.Second)
	note("DELETED", "b", "Pending", 5*time.Second)
	require.EqualValues(t, 0, w.running.Load())
	require.Empty(t, w.seen)
	require.Equal(t, []time.Duration{3 * time.Second}, w.startup)
}

func aPod(uid, phase string) (p pod) {
	p.Metadata.UID = uid
	p.Status.Phase = phase
	return p
}

// TestPodWatcherRelists checks that the watcher catches up by listing the pods again, after pods were
// created, started and deleted while its watch was down.
func TestPodWatcherRelists(t *testing.T) {
	w := newPodWatcher()
	now := time.Now()
	w.replace([]pod{aPod("a", "Running"), aPod("b", "Pending"), aPod("c", "Pending")}, now)
	require.EqualValues(t, 1, w.running.Load())
	w.replace([]pod{aPod("b", "Running"), aPod("d", "Pending")}, now.Add(time.Second))
	require.EqualValues(t, 1, w.running.Load())
	require.Equal(t, map[string]time.Time{"d": now.Add(time.Second)}, w.seen)
	require.Equal(t, map[string]bool{"b": true}, w.counted)
	require.Equal(t, []time.Duration{time.Second}, w.startup, "the start of a was not observed")
}

func TestCommand(t *testing.T) {
	require.Equal(t, "benchmarks/kubemark/run.sh -nodes=5 -save",
		command([]string{"-commit=abc", "-bin=etcd=/x", "-dir=/y", "-nodes=5", "-save=/z"}))
}

func TestDeploymentsHoldAllPods(t *testing.T) {
	for pods, want := range map[int]int{1: 1, 10: 1, 11: 2, 25: 3, 1000: 100} {
		require.Equal(t, want, (&load{pods: pods, replicas: podsPerDeployment}).deployments(), "%d pods", pods)
	}
}

// The watchers still run when a turn notes its result, so the turn must sort a copy of their lags.
func TestRecordDeltasCopiesLags(t *testing.T) {
	watchers := &lagWatchers{lags: []time.Duration{2, 1}}
	turn := &turn{
		plan: &plan{}, cluster: &cluster{store: &store{dir: t.TempDir()}}, callStats: newCallStats(),
		load: &load{watch: newPodWatcher(), lag: watchers}, result: &result{},
	}
	require.NoError(t, turn.recordDeltas(reading{}, reading{}))
	require.Equal(t, []time.Duration{1, 2}, turn.result.lag)
	require.Equal(t, []time.Duration{2, 1}, watchers.lags)
}
