package console

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestPercent(t *testing.T) {
	for want, of := range map[string][2]int64{"0%": {0, 5}, "<1%": {1, 1000}, "33%": {1, 3}, "100%": {7, 5}} {
		require.Equal(t, want, percent(of[0], of[1]).String())
	}
	require.Equal(t, "0%", percent(1, 0).String(), "the total is 0")
}
