package peerapi

import (
	"context"
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/group"
)

// TestRemoteErrors checks which error a caller sees for each error that another member returns.
func TestRemoteErrors(t *testing.T) {
	for code, err := range remoteErrors {
		want := err
		if errors.Is(err, group.ErrStopped) {
			// The caller must not see ErrStopped, which would suggest that its own member has stopped.
			want = group.ErrLeaderChanged
		}
		require.Equal(t, want, FromRemote(ToRemote(err)), code)
	}
	for _, err := range []error{context.Canceled, context.DeadlineExceeded} {
		require.Equal(t, group.ErrTimeout, FromRemote(ToRemote(err)))
	}
}
