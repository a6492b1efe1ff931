package checker

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

// An error means the same whether it comes from gRPC or from client/v3.
func TestOutcomeOf(t *testing.T) {
	for err, want := range map[error]Outcome{
		rpctypes.ErrGRPCLeaderChanged:              Refused,
		rpctypes.ErrGRPCNoLeader:                   Refused,
		rpctypes.ErrGRPCRequestTooManyRequests:     Refused,
		rpctypes.ErrGRPCLeaseNotFound:              Refused,
		rpctypes.ErrGRPCTimeout:                    Unknown,
		rpctypes.ErrGRPCTimeoutDueToLeaderFail:     Unknown,
		rpctypes.ErrGRPCTimeoutDueToConnectionLost: Unknown,
		rpctypes.ErrGRPCStopped:                    Unknown,
		rpctypes.ErrGRPCNoSpace:                    Unknown,
		context.DeadlineExceeded:                   Unknown,
	} {
		require.Equal(t, want, OutcomeOf(err), "%v", err)
		require.Equal(t, want, OutcomeOf(rpctypes.Error(err)), "%v", err)
	}
}
