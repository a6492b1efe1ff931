package group

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

// fairLoad describes writers that each send their next request when the last one is evaluated.
type fairLoad struct {
	flow          Flow
	writers, size int
}

// servedCosts returns the cost of the evaluated requests of each load.
func servedCosts(t *testing.T, loads ...fairLoad) []int {
	t.Helper()
	type label struct{ load, number int }
	var order fairOrder
	var queue []*Proposal
	sent := make([]int, len(loads))
	served := make([]int, len(loads))
	costs := make([]int, len(loads))
	send := func(i int) {
		queue = append(queue, &Proposal{Flow: loads[i].flow, size: loads[i].size, UserData: label{i, sent[i]}})
		sent[i]++
	}
	for i, l := range loads {
		for range l.writers {
			send(i)
		}
	}
	for range 5000 {
		order.sort(queue)
		p := queue[0]
		order.advance(p)
		queue = slices.Delete(queue, 0, 1)
		l := p.UserData.(label)
		require.Equal(t, served[l.load], l.number, "a flow keeps its order")
		served[l.load]++
		costs[l.load] += p.size + requestCost
		send(l.load)
	}
	return costs
}

func TestResourcesGetEqualShares(t *testing.T) {
	costs := servedCosts(t, fairLoad{Flow{1, 1}, 128, 16 << 10}, fairLoad{Flow{1, 2}, 1, 4 << 10}, fairLoad{Flow{1, 3}, 1, 256 << 10})
	require.InEpsilon(t, costs[0], costs[1], 0.05)
	require.InEpsilon(t, costs[0], costs[2], 0.05)
}

func TestManyResourcesGainNoShare(t *testing.T) {
	loads := []fairLoad{{Flow{1, 1}, 2, 4 << 10}}
	for resource := range uint32(20) {
		loads = append(loads, fairLoad{Flow{2, resource}, 5, 4 << 10})
	}
	costs := servedCosts(t, loads...)
	require.InEpsilon(t, costs[0], 20*costs[1], 0.05)
}
