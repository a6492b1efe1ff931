package shrink

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// failingConn fails each call with its code.
type failingConn struct {
	grpc.ClientConnInterface
	code codes.Code
}

func (c failingConn) Invoke(context.Context, string, any, any, ...grpc.CallOption) error {
	return status.Error(c.code, "failed")
}

func TestOnlyMissingServiceGivesEmptyView(t *testing.T) {
	view, err := fetchView(t.Context(), failingConn{code: codes.Unimplemented})
	require.NoError(t, err)
	require.Empty(t, view.Members)
	for _, code := range []codes.Code{codes.Unavailable, codes.DeadlineExceeded, codes.PermissionDenied} {
		_, err := fetchView(t.Context(), failingConn{code: code})
		require.Equal(t, code, status.Code(err))
	}
}
