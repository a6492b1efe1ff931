//go:build linux

package main

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestRealObjects(t *testing.T) {
	o, err := loadRealObjects()
	require.NoError(t, err)
	require.Len(t, o.workloads, 6)
	seen := map[string]bool{}
	var labels map[string]string
	for _, n := range []int{0, 1, 4, 250, 62_500} {
		node, err := o.node(n)
		require.NoError(t, err)
		require.Greater(t, node.Size(), 7000) // The managed fields add 2 KB.
		for _, address := range node.Status.Addresses {
			require.False(t, seen[address.Address])
			seen[address.Address] = true
		}
		labels = node.Labels
	}
	for n := range o.workloads {
		pod := o.pod(n)
		require.Empty(t, pod.Spec.NodeName)
		require.NotContains(t, pod.String(), "kube-api-access")
		for key, value := range pod.Spec.NodeSelector {
			require.Equal(t, value, labels[key])
		}
	}
}
