package member

import (
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/lease"
)

// TestRemoteErrors checks that errors pass between members unchanged, with two exceptions. An older member's
// lease.ErrNotPrimary becomes group.ErrNotSequencer, so that the call is retried. group.ErrStopped becomes
// group.ErrLeaderChanged, because it is the other member that has stopped.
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
