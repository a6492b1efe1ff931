package openfiles

import (
	"math"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestSharesFitTheLimit(t *testing.T) {
	for _, limit := range []int{256, MinLimit, 4096, 65536, math.MaxInt32} {
		b := divide(limit)
		sum := b.Clients + 2*b.HTTP + b.Peers + b.Held + b.State + 4*b.Database + b.Log
		require.GreaterOrEqual(t, limit-sum, limit/7, limit)
		require.Equal(t, min(limit/2, 16384), b.Clients)
	}
}
