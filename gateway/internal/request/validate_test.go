package request

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/pebbledash/pebbledash/pkg/testing/kvreq"
)

func TestCheckRange(t *testing.T) {
	key := []byte("k")
	for _, c := range []struct {
		name string
		req  *pb.RangeRequest
		want error
		// stream is the error that is expected for a RangeStream.
		stream error
	}{
		{"nothing", &pb.RangeRequest{}, rpctypes.ErrGRPCEmptyKey, rpctypes.ErrGRPCEmptyKey},
		{"key", &pb.RangeRequest{Key: key}, nil, nil},
		{"no key, but an end", &pb.RangeRequest{RangeEnd: key}, rpctypes.ErrGRPCEmptyKey, rpctypes.ErrGRPCEmptyKey},
		{"negative", &pb.RangeRequest{Key: key, Limit: -1, Revision: -1}, nil, nil},
		{"order", &pb.RangeRequest{Key: key, SortOrder: 3}, rpctypes.ErrGRPCInvalidSortOption, rpctypes.ErrGRPCInvalidSortOption},
		{"order below", &pb.RangeRequest{Key: key, SortOrder: -1}, rpctypes.ErrGRPCInvalidSortOption, rpctypes.ErrGRPCInvalidSortOption},
		{"target", &pb.RangeRequest{Key: key, SortTarget: 5}, rpctypes.ErrGRPCInvalidSortOption, rpctypes.ErrGRPCInvalidSortOption},
		{"ascending keys", &pb.RangeRequest{Key: key, SortOrder: pb.RangeRequest_ASCEND}, nil, nil},
		{"descending keys", &pb.RangeRequest{Key: key, SortOrder: pb.RangeRequest_DESCEND}, nil, ErrStreamSorted},
		{"ascending values", &pb.RangeRequest{Key: key, SortOrder: pb.RangeRequest_ASCEND, SortTarget: pb.RangeRequest_VALUE}, nil, ErrStreamSorted},
		{"values, no order", &pb.RangeRequest{Key: key, SortTarget: pb.RangeRequest_VALUE}, nil, nil},
		{"filter", &pb.RangeRequest{Key: key, MaxCreateRevision: 1}, nil, errStreamFiltered},
	} {
		require.Equal(t, c.want, CheckRange(c.req), c.name)
		require.Equal(t, c.stream, CheckRangeStream(c.req), c.name)
	}
	require.Equal(t, rpctypes.ErrGRPCEmptyKey, CheckRange(nil))
}

func TestCheckPutAndDelete(t *testing.T) {
	key := []byte("k")
	for _, c := range []struct {
		req  *pb.PutRequest
		want error
	}{
		{nil, rpctypes.ErrGRPCEmptyKey},
		{&pb.PutRequest{Value: key}, rpctypes.ErrGRPCEmptyKey},
		{&pb.PutRequest{Key: key}, nil},
		{&pb.PutRequest{Key: key, IgnoreValue: true}, nil},
		{&pb.PutRequest{Key: key, IgnoreValue: true, Value: key}, rpctypes.ErrGRPCValueProvided},
		{&pb.PutRequest{Key: key, IgnoreLease: true, Lease: 1}, rpctypes.ErrGRPCLeaseProvided},
		{&pb.PutRequest{Key: key, IgnoreLease: true, IgnoreValue: true}, nil},
	} {
		require.Equal(t, c.want, CheckPut(c.req), "%v", c.req)
	}
	require.Equal(t, rpctypes.ErrGRPCEmptyKey, CheckDelete(nil))
	require.Equal(t, rpctypes.ErrGRPCEmptyKey, CheckDelete(&pb.DeleteRangeRequest{RangeEnd: key}))
	require.NoError(t, CheckDelete(&pb.DeleteRangeRequest{Key: key, RangeEnd: []byte("a")}), "an end before the key is no error")

	require.NoError(t, CheckLeaseGrant(&pb.LeaseGrantRequest{TTL: -1}))
	require.NoError(t, CheckLeaseGrant(&pb.LeaseGrantRequest{TTL: 9_000_000_000}))
	require.Equal(t, rpctypes.ErrGRPCLeaseTTLTooLarge, CheckLeaseGrant(&pb.LeaseGrantRequest{TTL: 9_000_000_001}))
}

func TestCheckTxnOperations(t *testing.T) {
	many := func(n int) (all kvreq.Ops) {
		for i := range n {
			all = append(all, kvreq.Range(fmt.Sprint("k", i), ""))
		}
		return all
	}
	nested := func(depth int) *pb.RequestOp {
		op := kvreq.Range("k", "")
		for range depth {
			op = kvreq.Txn(kvreq.Ops{op}, nil)
		}
		return op
	}
	const maxOps = 128
	for _, c := range []struct {
		name string
		req  *pb.TxnRequest
		want error
	}{
		{"nothing", &pb.TxnRequest{}, nil},
		{"nil", nil, nil},
		{"nil operation", &pb.TxnRequest{Success: kvreq.Ops{nil}}, rpctypes.ErrGRPCKeyNotFound},
		{"empty operation", &pb.TxnRequest{Failure: kvreq.Ops{{}}}, rpctypes.ErrGRPCKeyNotFound},
		{"nil request", &pb.TxnRequest{Failure: kvreq.Ops{{Request: &pb.RequestOp_RequestPut{}}}}, rpctypes.ErrGRPCEmptyKey},
		{"compare without a key", &pb.TxnRequest{Compare: []*pb.Compare{{}}}, rpctypes.ErrGRPCEmptyKey},
		{"nil compare", &pb.TxnRequest{Compare: []*pb.Compare{nil}}, rpctypes.ErrGRPCEmptyKey},
		{"range without a key", &pb.TxnRequest{Success: kvreq.Ops{kvreq.Range("", "z")}}, rpctypes.ErrGRPCEmptyKey},
		{"full", &pb.TxnRequest{Success: many(128), Failure: many(128)}, nil},
		{"too full", &pb.TxnRequest{Failure: many(129)}, rpctypes.ErrGRPCTooManyOps},
		{"nested, full", &pb.TxnRequest{Success: kvreq.Ops{kvreq.Txn(many(127), many(127))}}, nil},
		{"nested, too full", &pb.TxnRequest{Success: kvreq.Ops{kvreq.Txn(many(128), nil)}}, rpctypes.ErrGRPCTooManyOps},
		{"deep", &pb.TxnRequest{Success: kvreq.Ops{nested(126)}}, nil},
		{"too deep", &pb.TxnRequest{Success: kvreq.Ops{nested(128)}}, rpctypes.ErrGRPCTooManyOps},
		{"wrong, deep inside", &pb.TxnRequest{Success: kvreq.Ops{kvreq.Txn(nil, kvreq.Ops{kvreq.Txn(kvreq.Ops{kvreq.Put("")}, nil)})}}, rpctypes.ErrGRPCEmptyKey},
	} {
		require.Equal(t, c.want, CheckTxn(c.req, maxOps), c.name)
	}

	// etcd limits the number of operations along each path through nested transactions, but not the total. It would
	// accept 64 transactions of 64 transactions each, and so on. CheckTxn limits the total too.
	wide := func(n, depth int) *pb.RequestOp {
		op := kvreq.Txn(many(n), nil)
		for range depth {
			list := make(kvreq.Ops, n)
			for i := range list {
				list[i] = op
			}
			op = kvreq.Txn(list, nil)
		}
		return op
	}
	require.NoError(t, CheckTxn(&pb.TxnRequest{Success: kvreq.Ops{wide(19, 2)}}, maxOps))
	require.Equal(t, rpctypes.ErrGRPCTooManyOps, CheckTxn(&pb.TxnRequest{Success: kvreq.Ops{wide(19, 3)}}, maxOps))
	// Even if the limit on operations is high enough for this transaction, the limit on nesting depth refuses it.
	require.Equal(t, rpctypes.ErrGRPCTooManyOps, CheckTxn(&pb.TxnRequest{Success: kvreq.Ops{nested(200)}}, 1000))
}

// defaultLimit is etcd's default of --max-request-bytes.
const defaultLimit = 1536 << 10

// The size limit matches etcd 3.7.3. With a one-byte key, a value of 1,572,838 bytes passes, and a value of 1,572,840
// bytes does not.
func TestRequestSize(t *testing.T) {
	const limit = defaultLimit
	put := func(n int) *pb.PutRequest { return &pb.PutRequest{Key: []byte("x"), Value: make([]byte, n)} }
	require.NoError(t, CheckPutSize(put(limit-26), limit))
	require.Equal(t, rpctypes.ErrGRPCRequestTooLarge, CheckPutSize(put(limit-24), limit))

	for _, n := range []int{1, 1000, limit - 200, limit, 2 * limit} {
		key := strings.Repeat("k", n)
		for _, req := range []*pb.TxnRequest{
			{Success: kvreq.Ops{kvreq.Put(key)}},
			{Failure: kvreq.Ops{kvreq.Range("a", key)}},
			{Failure: kvreq.Ops{kvreq.Del(key, "")}},
			{Failure: kvreq.Ops{kvreq.Txn(kvreq.Ops{kvreq.Put(key)}, nil)}},
			{Compare: []*pb.Compare{{Key: []byte(key)}}},
			{Compare: []*pb.Compare{{Key: []byte("k"), TargetUnion: &pb.Compare_Value{Value: []byte(key)}}}},
		} {
			require.Equal(t, CheckSize(req, limit), CheckTxnSize(req, limit), "the quick size check disagrees with checkSize")
		}
	}
}
