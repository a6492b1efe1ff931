package grpccodec

import (
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/proto"

	"github.com/pebbledash/pebbledash/pkg/testing/seeds"
)

// TestEncodeRange compares our encoding with protobuf's, byte by byte.
func TestEncodeRange(t *testing.T) {
	seed := seeds.First()
	t.Logf("seed %d", seed)
	rnd := rand.New(rand.NewPCG(seed, 2))
	number := func() int64 {
		if rnd.IntN(3) == 0 {
			return 0
		}
		return int64(rnd.Uint64()) >> rnd.IntN(64)
	}
	bytes := func(most int) []byte {
		b := make([]byte, rnd.IntN(most+1))
		for i := 0; i < len(b); i += 1 + rnd.IntN(50) {
			b[i] = byte(rnd.Uint32())
		}
		return b
	}
	c := new(Codec)
	shorts := 0
	check := func(m proto.Message) {
		t.Helper()
		want, err := proto.Marshal(m)
		require.NoError(t, err)
		before := c.Sent.Load()
		buffers, err := c.Marshal(m)
		require.NoError(t, err)
		require.Equal(t, want, append([]byte{}, buffers.Materialize()...))
		require.EqualValues(t, len(want), c.Sent.Load()-before)
		if short, ok := c.AppendShort([]byte("before"), m); ok {
			require.Equal(t, "before"+string(want), string(short))
			require.EqualValues(t, 2*len(want), c.Sent.Load()-before)
			shorts++
		} else {
			require.Equal(t, "before", string(short))
		}
		switch m.(type) {
		case *pb.RangeResponse, *pb.RangeStreamResponse:
			require.LessOrEqual(t, len(buffers), 1+len(want)/(listChunkBytes-MaxVarintFieldBytes)+2*len(want)/minAliasBytes)
		}
		buffers.Free()
	}
	for range 100 {
		r := &pb.RangeResponse{More: rnd.IntN(2) == 0, Count: number()}
		if rnd.IntN(2) == 0 {
			r.Header = &pb.ResponseHeader{
				ClusterId: rnd.Uint64(), MemberId: uint64(number()), Revision: number(), RaftTerm: uint64(number()),
			}
		}
		most := []int{0, 1, 100, 5000, 2 * listChunkBytes}[rnd.IntN(5)]
		for range rnd.IntN(30) {
			r.Kvs = append(r.Kvs, &mvccpb.KeyValue{
				Key: bytes(min(most, 300)), Value: bytes(most),
				CreateRevision: number(), ModRevision: number(), Version: number(), Lease: number(),
			})
		}
		check(r)
		check(&pb.RangeStreamResponse{RangeResponse: r})
		put := &pb.PutResponse{Header: r.Header}
		del := &pb.DeleteRangeResponse{Header: r.Header, Deleted: r.Count, PrevKvs: r.Kvs}
		if len(r.Kvs) > 0 {
			put.PrevKv = r.Kvs[0]
		}
		check(put)
		check(del)
		check(&pb.TxnResponse{Header: r.Header, Succeeded: r.More, Responses: []*pb.ResponseOp{
			{Response: &pb.ResponseOp_ResponsePut{ResponsePut: put}},
			{Response: &pb.ResponseOp_ResponseDeleteRange{ResponseDeleteRange: del}},
			{Response: &pb.ResponseOp_ResponseRange{ResponseRange: r}},
		}})
	}
	require.Greater(t, shorts, 50)
	check(&pb.RangeResponse{})
	check(&pb.RangeStreamResponse{RangeResponse: &pb.RangeResponse{}})
	check(&pb.RangeStreamResponse{})
	check(&pb.PutResponse{PrevKv: &mvccpb.KeyValue{Value: make([]byte, 3000)}})
	for n := listChunkBytes - 40; n < listChunkBytes+40; n++ {
		check(&pb.RangeResponse{Kvs: []*mvccpb.KeyValue{{Key: make([]byte, n)}}, Count: 1})
	}
}

func TestLongAnswersShareTheirValues(t *testing.T) {
	kv := &mvccpb.KeyValue{Key: []byte("k"), Value: make([]byte, listChunkBytes)}
	get := &pb.ResponseOp{Response: &pb.ResponseOp_ResponseRange{ResponseRange: &pb.RangeResponse{Kvs: []*mvccpb.KeyValue{kv}}}}
	txn := &pb.TxnResponse{Responses: []*pb.ResponseOp{get}}
	for _, m := range []proto.Message{txn, &pb.PutResponse{PrevKv: kv}, &pb.DeleteRangeResponse{PrevKvs: []*mvccpb.KeyValue{kv}}} {
		buffers, err := new(Codec).Encode(m)
		require.NoError(t, err)
		require.Same(t, &kv.Value[0], &buffers[len(buffers)-1].ReadOnlyData()[0], "%T", m)
	}

	nested := &pb.TxnResponse{Responses: []*pb.ResponseOp{get, {Response: &pb.ResponseOp_ResponseTxn{ResponseTxn: txn}}}}
	want, err := proto.Marshal(nested)
	require.NoError(t, err)
	buffers, err := new(Codec).Encode(nested)
	require.NoError(t, err)
	require.Equal(t, want, buffers.Materialize())
}

func TestCodecAcceptsOnlyProtoMessages(t *testing.T) {
	c := new(Codec)
	_, err := c.Marshal("text")
	require.Error(t, err)
	require.Error(t, c.Unmarshal(nil, "text"))
	require.Equal(t, "proto", c.Name())

	put := &pb.PutRequest{Key: []byte("key"), Value: []byte("value")}
	data, err := proto.Marshal(put)
	require.NoError(t, err)
	got := new(pb.PutRequest)
	require.NoError(t, c.Unmarshal(mem.BufferSlice{mem.SliceBuffer(data[:4]), mem.SliceBuffer(data[4:])}, got))
	require.True(t, proto.Equal(put, got))
	require.EqualValues(t, len(data), c.Received.Load())
}

func BenchmarkEncodeRange(b *testing.B) {
	r := &pb.RangeResponse{Header: &pb.ResponseHeader{ClusterId: 1 << 60, MemberId: 1 << 61, Revision: 12345678, RaftTerm: 3}}
	for range 250 {
		r.Kvs = append(r.Kvs, &mvccpb.KeyValue{
			Key: make([]byte, 40), Value: make([]byte, 1000), CreateRevision: 1 << 20, ModRevision: 1 << 21, Version: 3,
		})
	}
	c := new(Codec)
	b.ReportAllocs()
	b.SetBytes(int64(proto.Size(r)))
	for b.Loop() {
		buffers, err := c.Marshal(r)
		if err != nil {
			b.Fatal(err)
		}
		buffers.Free()
	}
}
