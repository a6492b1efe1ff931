package member

import (
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/lease"
)

// TestRemoteErrors: errors survive the way between members, with two exceptions. An older member's
// lease.ErrNotPrimary means that the next sequencer must be asked. Another member's stop is not this one's.
func TestRemoteErrors(t *testing.T) {
	for code, err := range remoteErrors {
		want := err
		switch {
		case errors.Is(err, lease.ErrNotPrimary):
			want = group.ErrNotSequencer
		case errors.Is(err, group.ErrStopped):
			want = group.ErrLeaderChanged
		}
		require.Equal(t, want, fromRemote(toRemote(err)), code)
	}
}
