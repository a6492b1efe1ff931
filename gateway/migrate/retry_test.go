package migrate

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

func TestRefusalIsTransient(t *testing.T) {
	require.True(t, isTransient(fmt.Errorf("destination: %w", rpctypes.ErrGRPCRequestTooManyRequests)))
	require.False(t, isTransient(rpctypes.ErrGRPCNoSpace))
}
