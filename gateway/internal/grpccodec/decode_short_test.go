package grpccodec

import (
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"github.com/pebbledash/pebbledash/pkg/testing/kvreq"
)

// decodeBothWays decodes b as each of four kinds of request, once with our decoders and once with protobuf.
func decodeBothWays(b []byte) (ours, theirs [4]proto.Message, errs [4][2]error) {
	for i, method := range []string{
		pb.KV_Put_FullMethodName, pb.KV_Range_FullMethodName, pb.KV_DeleteRange_FullMethodName, pb.KV_Txn_FullMethodName,
	} {
		req, err := new(Codec).DecodeShort(method, b, new(pb.PutRequest))
		ours[i] = req.(proto.Message)
		errs[i][0] = err
	}
	theirs = [4]proto.Message{new(pb.PutRequest), new(pb.RangeRequest), new(pb.DeleteRangeRequest), new(pb.TxnRequest)}
	for i, m := range theirs {
		errs[i][1] = proto.Unmarshal(b, m)
	}
	return ours, theirs, errs
}

// FuzzDecodeShort compares our decoders with protobuf.
func FuzzDecodeShort(f *testing.F) {
	for _, m := range []proto.Message{
		kvreq.PutOf("k"), &pb.PutRequest{Key: []byte("k"), Lease: 5, PrevKv: true, IgnoreValue: true, IgnoreLease: true},
		&pb.RangeRequest{Key: []byte("k"), RangeEnd: []byte("l"), Limit: 3, Revision: -1, Serializable: true, KeysOnly: true, CountOnly: true},
		&pb.RangeRequest{Key: []byte("k"), SortOrder: pb.RangeRequest_DESCEND, MinModRevision: 3},
		&pb.DeleteRangeRequest{Key: []byte("k"), PrevKv: true},
		kvreq.KubeTxn("k", 7), &pb.TxnRequest{Success: kvreq.Ops{kvreq.Del("a", "b")}, Failure: kvreq.Ops{kvreq.Put("a"), kvreq.Put("b")}},
		&pb.TxnRequest{Success: kvreq.Ops{{Request: &pb.RequestOp_RequestTxn{RequestTxn: kvreq.KubeTxn("k", 7)}}}},
	} {
		b, err := proto.Marshal(m)
		if err != nil {
			f.Fatal(err)
		}
		f.Add(b)
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		before := string(b)
		ours, theirs, errs := decodeBothWays(b)
		for i := range ours {
			require.Equal(t, errs[i][1] == nil, errs[i][0] == nil, "%T", ours[i])
			if errs[i][0] == nil {
				require.True(t, proto.Equal(theirs[i], ours[i]), "%v\n%v", theirs[i], ours[i])
			}
		}
		c := new(Codec)
		for _, into := range []proto.Message{new(pb.PutRequest), new(pb.TxnRequest), new(pb.RangeRequest)} {
			want := proto.Clone(into)
			if c.UnmarshalNoCopy(b, into) {
				require.NoError(t, proto.Unmarshal(b, want))
			}
			require.True(t, proto.Equal(want, into), "%v\n%v", want, into)
		}
		require.Equal(t, before, string(b))
	})
}

// Decoding a typical kube-apiserver transaction takes at most one allocation.
func TestDecodeShort(t *testing.T) {
	b, err := proto.Marshal(kvreq.KubeTxn("k", 7))
	require.NoError(t, err)
	c := new(Codec)
	require.LessOrEqual(t, testing.AllocsPerRun(100, func() {
		if _, err := c.DecodeShort(pb.KV_Txn_FullMethodName, b, nil); err != nil {
			t.Error(err)
		}
	}), 1.)
}

// A long request is decoded without a copy, or refused with errNeedsGoroutine.
func TestDecodeLong(t *testing.T) {
	value := make([]byte, 2*MaxAsyncBytes)
	put := &pb.PutRequest{Key: []byte("k"), Value: value}
	txn := &pb.TxnRequest{Success: kvreq.Ops{{Request: &pb.RequestOp_RequestPut{RequestPut: put}}}}
	for _, m := range []proto.Message{put, txn} {
		b, err := proto.Marshal(m)
		require.NoError(t, err)
		into := m.ProtoReflect().New().Interface()
		require.True(t, new(Codec).UnmarshalNoCopy(b, into))
		require.True(t, proto.Equal(m, into))
		b[len(b)-1] = 1
		require.False(t, proto.Equal(m, into))
	}
	txn.Success = append(txn.Success, txn.Success[0])
	b, err := proto.Marshal(txn)
	require.NoError(t, err)
	_, err = new(Codec).DecodeShort(pb.KV_Txn_FullMethodName, b, nil)
	require.ErrorIs(t, err, errNeedsGoroutine)
}
