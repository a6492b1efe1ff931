//go:build linux

package main

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestIdleTicks(t *testing.T) {
	const stat = "cpu  1 9 9 9 9 9 9 9 0 0\ncpu0 9 9 9 9 9 9 9 9 0 0\ncpu1 1 1 1 20 30 1 1 5 0 0\nintr 7\n"
	idle, total := idleTicks(stat, func(cpu int) bool { return cpu == 1 })
	require.Equal(t, []float64{50, 60}, []float64{idle, total})
}

func TestSaturatedRunIsNotJudged(t *testing.T) {
	r := aReport()
	r.results["etcd"][1].steadyIdle = 0.02
	var out strings.Builder
	require.NoError(t, r.writeSLOs(&out))
	require.Regexp(t, `start of a pod .* broken .* not judged`, out.String())
	require.Contains(t, out.String(), "etcd: saturated")
	require.NotContains(t, out.String(), "pebbledash: saturated")
}
