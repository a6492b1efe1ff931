package call

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"github.com/pebbledash/pebbledash/gateway/internal/memory"
	"github.com/pebbledash/pebbledash/pkg/testing/kvreq"
)

// Tiny operations count with the memory that they take once they are decoded.
func TestOperationsAreCounted(t *testing.T) {
	budget := memory.NewBudget(128 << 20)
	inner := &pb.TxnRequest{Failure: slices.Repeat(kvreq.Ops{kvreq.Del("a", "")}, 60)}
	txn := &pb.TxnRequest{Success: slices.Repeat(kvreq.Ops{{Request: &pb.RequestOp_RequestTxn{RequestTxn: inner}}}, 60)}
	c := newTestClaims(budget).New(t.Context(), 1)
	defer c.Close()
	require.True(t, c.Begin(txn, proto.Size(txn)))
	require.Greater(t, budget.UsedBytes(), 60*60*OpBytes)
}
