//go:build linux

package main

import (
	"errors"
	"io"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/benchmarks/rows"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

func TestWorstRatioComesFirst(t *testing.T) {
	newCell := func(name string, growth float64, err error, rounds ...cost) *cell {
		reference := &side{rounds: []cost{{10, 10, 10}, {20, 20, 20}, {10, 10, 10}}}
		r := result{own: &side{rounds: rounds, err: err}, reference: reference, growth: growth}
		return &cell{row: &rows.Row{Name: name, IsOwn: growth > 1}, store: small, results: []result{r}}
	}
	var text strings.Builder
	require.NoError(t, writeTable(&text, []*cell{
		newCell("quick", 1, nil, cost{5, 5, 5}, cost{10, 10, 10}, cost{90, 90, 90}),
		newCell("grows", 10, nil, cost{110, 90, 10}),
		newCell("waits", 1, nil, cost{5, 20, 5}),
		newCell("broken", 1, errors.New("refused")),
	}))
	require.Equal(t, `Ratios to etcd.
now: 2 cells, 1 above 1 and 1 above 1.2 in CPU or time; geometric means: CPU 0.50, time 1.00
CPU time allocated CPU µs time µs allocated KB cell
- - - - - - broken; small FAILED: "refused"
0.50 2.00 0.50 5.00 20.0 0.01 waits; small
0.50 0.50 0.50 10.0 10.0 0.01 quick; small
Ratios to the small store. Those of a job that grows (*) are divided by its growth.
now: 1 cells, 1 above 1 and 0 above 1.2 in CPU or time; geometric means: CPU 1.10, time 0.90
CPU time allocated CPU µs time µs allocated KB cell
1.10 0.90 0.10 110 90.0 0.01 grows; small *`, regexp.MustCompile(`( |\n)\s*`).ReplaceAllString(strings.TrimSpace(text.String()), "$1"))
}

func TestRunBesideEtcd(t *testing.T) {
	etcd, err := server.ResolvePeer(t.Context(), "etcd")
	require.NoError(t, err)
	var text strings.Builder
	require.NoError(t, run(t.Context(), []string{
		"-bin=etcd=" + etcd.Path, "-bin=pebbledash=" + server.PebbledashOnly(t).Path, "-dir=" + t.TempDir(),
		"-stores=small", "-cells=^KV/DeleteRange one key|restart",
	}, &text, io.Discard))
	require.Contains(t, text.String(), "now: 4 cells")
	require.Regexp(t, `(?m)^([\d.]+ +){2}.*KV/DeleteRange one key; gRPC; follower; small$`, text.String())
}
