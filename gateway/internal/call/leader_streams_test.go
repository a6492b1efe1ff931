package call

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// silentStore has heard no leader for some time.
type silentStore struct {
	Store
	silence time.Duration
}

func (s silentStore) LeaderSilence() time.Duration { return s.silence }

// Open streams outlast an election that takes several rounds.
func TestStreamsEndAfterFourTimeouts(t *testing.T) {
	for silence, want := range map[time.Duration]bool{3900 * time.Millisecond: false, 4 * time.Second: true} {
		in := &Interceptor{cfg: Config{Store: silentStore{silence: silence}, ElectionTimeout: time.Second}}
		require.Equal(t, want, in.isLeaderSilentFor(leaderlessTimeouts), silence)
	}
}
