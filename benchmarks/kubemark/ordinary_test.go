//go:build linux

package main

import (
	"math"
	"testing"

	"github.com/stretchr/testify/require"
	corev1 "k8s.io/api/core/v1"

	"github.com/pebbledash/pebbledash/benchmarks/kubemark/exposition"
	overview "github.com/pebbledash/pebbledash/benchmarks/report"
)

func TestOrdinaryPlan(t *testing.T) {
	p, err := parse([]string{"-ordinary"}, 64)
	require.NoError(t, err)
	require.Equal(t, []string{"pebbledash", "released", "etcd"}, p.stores)
	require.Equal(t, []int{50, 1500, 3, 3, 0}, []int{p.nodes, p.pods, p.members, p.turns, p.watchers})
	require.True(t, p.usesKwok())
}

// No controller may have a reason to touch a resident.
func TestResidents(t *testing.T) {
	objects, err := loadRealObjects()
	require.NoError(t, err)
	values, err := objects.residents(100, 2)
	require.NoError(t, err)
	uids := map[string]bool{}
	podsOfNode := map[string]int{}
	for n, value := range values {
		var pod corev1.Pod
		require.NoError(t, decodeStored(value, &pod))
		require.Equal(t, residentName(n), pod.Name)
		require.Equal(t, corev1.PodRunning, pod.Status.Phase)
		require.Nil(t, pod.DeletionTimestamp)
		require.Empty(t, pod.OwnerReferences)
		uids[string(pod.UID)] = true
		podsOfNode[pod.Spec.NodeName]++
	}
	require.Len(t, uids, 100)
	node, err := objects.node(1)
	require.NoError(t, err)
	require.Equal(t, 50, podsOfNode[node.Name])
}

func TestOrdinaryRecord(t *testing.T) {
	r := aReport()
	r.plan.members = 3
	calls := func(n, seconds float64) exposition.Histogram {
		return exposition.Histogram{Buckets: map[float64]float64{math.Inf(1): n}, Sum: seconds}
	}
	r.results["pebbledash"][0].storage = map[string]exposition.Histogram{
		"create pods": calls(10, 9), "update pods": calls(30, 0.5), "update leases": calls(10, 0.3), "delete pods": calls(5, 9),
		"get pods": calls(7, 9), "listWithCount events": calls(1, 9),
	}
	row := r.ordinaryRecord().Rows[0]
	require.InDelta(t, 55, row.Values["store writes/s"][0], 0)
	require.InDelta(t, 8, row.Values["store reads/s"][0], 0)
	require.InDelta(t, 20, row.Values["store update mean ms"][0], 1e-9)
	require.Equal(t, overview.OrdinarySheet, row.Sheet)
	for _, h := range overview.Headlines {
		if h.Sheet == row.Sheet {
			require.Equal(t, h.Row, row.Row)
			require.Contains(t, row.Values, h.Metric)
		}
	}
}
