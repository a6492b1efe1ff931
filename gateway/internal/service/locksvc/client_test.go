package locksvc

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// failingTxn is a Txn whose commits fail with err.
type failingTxn struct {
	clientv3.Txn
	err     error
	commits int
}

func (t *failingTxn) If(...clientv3.Cmp) clientv3.Txn { return t }

func (t *failingTxn) Commit() (*clientv3.TxnResponse, error) {
	t.commits++
	return nil, t.err
}

// After a leader change, a transaction might have been applied. Only one that joins a queue may run twice.
func TestOnlyJoinsAreRepeated(t *testing.T) {
	join := clientv3.Compare(clientv3.CreateRevision("door/1"), "=", 0)
	for name, c := range map[string]struct {
		conditions []clientv3.Cmp
		err        error
		commits    int
	}{
		"join":                {[]clientv3.Cmp{join}, rpctypes.ErrTimeoutDueToLeaderFail, maxJoinTries},
		"join that times out": {[]clientv3.Cmp{join}, rpctypes.ErrTimeout, 1},
		"proclaim":            {[]clientv3.Cmp{clientv3.Compare(clientv3.CreateRevision("door/1"), "=", 5)}, rpctypes.ErrTimeoutDueToLeaderFail, 1},
		"existing key":        {[]clientv3.Cmp{clientv3.Compare(clientv3.CreateRevision("door/1"), ">", 0)}, rpctypes.ErrTimeoutDueToLeaderFail, 1},
		"no condition":        {nil, rpctypes.ErrTimeoutDueToLeaderFail, 1},
	} {
		inner := &failingTxn{err: c.err}
		_, err := (&retryingTxn{Txn: inner}).If(c.conditions...).Commit()
		require.ErrorIs(t, err, c.err, name)
		require.Equal(t, c.commits, inner.commits, name)
	}
}

// A caller must be able to tell a temporary failure by its code. As in etcd, the other errors have none.
func TestCallError(t *testing.T) {
	for err, want := range map[error]codes.Code{
		nil:                         codes.OK,
		rpctypes.ErrNoLeader:        codes.Unavailable,
		rpctypes.ErrTooManyRequests: codes.ResourceExhausted,
		rpctypes.ErrLeaseNotFound:   codes.Unknown,
	} {
		require.Equal(t, want, status.Code(callError(t.Context(), err)), "%v", err)
	}
	stopped, stop := context.WithCancelCause(t.Context())
	stop(rpctypes.ErrGRPCStopped)
	require.ErrorIs(t, callError(stopped, context.Canceled), rpctypes.ErrGRPCStopped)
	require.NoError(t, callError(stopped, nil), "the call had succeeded before the stop")
}
