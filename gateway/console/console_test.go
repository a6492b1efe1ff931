package console

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// ledSource always knows a leader.
type ledSource struct {
	Source
	connected bool
}

func (ledSource) Leader() uint64            { return 7 }
func (s ledSource) IsConnected(uint64) bool { return s.connected }

// A learner in a network partition still knows its leader, but loses the connection.
func TestCutOffWithKnownLeader(t *testing.T) {
	for _, connected := range []bool{true, false} {
		c := &console{Config: Config{Source: ledSource{connected: connected}}}
		require.Equal(t, !connected, c.isCutOff())
	}
}
