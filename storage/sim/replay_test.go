package sim_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/sim"
)

// oneLease is a Target that has only lease 7.
type oneLease struct {
	sim.Target
	ttl int64
}

func (oneLease) Compacted() int64                       { return 0 }
func (oneLease) Leases() ([]int64, error)               { return []int64{7}, nil }
func (l oneLease) Lease(int64) (int64, [][]byte, error) { return l.ttl, nil, nil }

// A lease may be revoked and granted again during a crash, so its TTL is uncertain. Adopt must copy the TTL of
// a lease only if that lease is marked as uncertain.
func TestAdoptCopiesTTL(t *testing.T) {
	for uncertain, want := range map[bool]int64{true: 200, false: 100} {
		m := sim.NewModel()
		_, err := m.Do(&evaluate.LeaseGrant{ID: 7, TTL: 100})
		require.NoError(t, err)
		require.NoError(t, m.Adopt(oneLease{ttl: 200}, func(int64) bool { return uncertain }))
		ttl, _, err := m.Lease(7)
		require.NoError(t, err)
		require.Equal(t, want, ttl)
	}
}
