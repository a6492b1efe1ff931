//go:build linux

package main

import (
	"encoding/xml"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestScenarioReport(t *testing.T) {
	calls := newCallStats()
	calls.add("update secrets", 0, errors.New("before the scenario"))
	calls.take()
	calls.add("update secrets", time.Second, nil)
	calls.add("update secrets", 0, errors.New("timed out"))
	calls.add("create events", time.Minute, nil)
	o := &outcome{health: health{notReady: map[string]bool{}}, calls: calls.take(), storm: newCallStats()}
	o.readNodeEvents(strings.NewReader(`
		{"object":{"metadata":{"name":"a"},"status":{"conditions":[{"type":"Ready","status":"Unknown"}]}}}
		{"object":{"metadata":{"name":"a"},"status":{"conditions":[{"type":"Ready","status":"True"}]}}}
		{"object":{"metadata":{"name":"b"},"status":{"conditions":[{"type":"Ready","status":"True"}]}}}
		{"type":"ERROR","object":{"status":"Failure"}}`))
	r := &report{
		plan:    &plan{stores: []string{"etcd"}, scenarios: scenarios[:1]},
		results: map[string][]*result{"etcd": {{outcomes: []*outcome{o}}}},
	}
	var out strings.Builder
	require.NoError(t, r.writeScenarios(&out))
	for _, want := range []string{`NotReady +1\b`, `calls failed +1\b`, `write p99 ms +1000\n`, `p99 s +-\n`, "etcd: saturated", "timed out"} {
		require.Regexp(t, want, out.String())
	}
	chart := r.scenarioChart()
	require.NoError(t, xml.Unmarshal(chart, &struct{}{}))
	require.Contains(t, string(chart), "etcd*")
	require.NotContains(t, string(chart), "NaN")
}

// The program loses an election in its first run, and crashes in its second.
func TestOnlyLostElectionsRestart(t *testing.T) {
	p := &child{name: "scheduler", binary: "sh", dir: t.TempDir(), args: []string{"-c", "mkdir once && echo Failed to renew lease"}}
	require.NoError(t, p.start())
	var h health
	<-p.Exited
	require.NoError(t, h.restartDeposed([]*child{p}))
	<-p.Exited
	require.ErrorContains(t, h.restartDeposed([]*child{p}), "exited unexpectedly")
	require.Equal(t, 1, h.lostElections)
}
