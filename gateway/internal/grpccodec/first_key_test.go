package grpccodec

import (
	"bytes"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

func TestPeekKeyAgreesWithFirstKey(t *testing.T) {
	key := []byte("/registry/secrets/default/release")
	put := &pb.PutRequest{Key: key, Value: make([]byte, 1000), Lease: 7}
	ops := []*pb.RequestOp{{Request: &pb.RequestOp_RequestPut{RequestPut: put}}}
	compare := &pb.Compare{Result: pb.Compare_GREATER, Target: pb.Compare_MOD, Key: key, TargetUnion: &pb.Compare_ModRevision{ModRevision: 9}}
	for _, c := range []struct {
		method string
		req    proto.Message
	}{
		{pb.KV_Put_FullMethodName, put},
		{pb.KV_DeleteRange_FullMethodName, &pb.DeleteRangeRequest{Key: key}},
		{pb.KV_Txn_FullMethodName, &pb.TxnRequest{Compare: []*pb.Compare{compare}, Success: ops}},
		{pb.KV_Txn_FullMethodName, &pb.TxnRequest{Success: ops}},
		{pb.KV_Txn_FullMethodName, &pb.TxnRequest{Failure: ops}},
	} {
		encoded, err := proto.Marshal(c.req)
		require.NoError(t, err)
		require.Equal(t, key, FirstKey(c.req))
		require.Equal(t, key, PeekKey(c.method, encoded[:min(len(encoded), 100)]))
		for n := range encoded {
			require.True(t, bytes.HasPrefix(key, PeekKey(c.method, encoded[:n])))
		}
	}
}

func FuzzPeekKey(f *testing.F) {
	f.Add([]byte("\x0a\x07\x10\x02\x1a\x03key"))
	f.Fuzz(func(t *testing.T, start []byte) {
		for _, method := range []string{pb.KV_Put_FullMethodName, pb.KV_Txn_FullMethodName} {
			require.True(t, bytes.Contains(start, PeekKey(method, start)))
		}
	})
}
