package peer

import (
	"fmt"
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestRefusalsAreBounded(t *testing.T) {
	var r refusals
	now := time.Unix(1, 0)
	for reason := range 2 * maxRefusals {
		for port := range 2 {
			_, ok := r.allow(now, &net.TCPAddr{Port: port}, fmt.Errorf("reason %d", reason))
			require.Equal(t, port == 0 && reason < maxRefusals, ok)
		}
	}
	skipped, ok := r.allow(now.Add(refusalPeriod), &net.TCPAddr{}, ErrClusterMismatch)
	require.True(t, ok)
	require.Equal(t, 2*maxRefusals+1, skipped)
}
