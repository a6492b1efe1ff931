package listing

import (
	"bytes"
	"context"
	"fmt"
	"net"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc"

	"github.com/pebbledash/pebbledash/benchmarks/process"
)

// fake is a KV server that serves some sorted keys, and records its requests.
type fake struct {
	pb.UnimplementedKVServer

	keys     [][]byte
	requests []*pb.RangeRequest
}

func (f *fake) Range(_ context.Context, r *pb.RangeRequest) (*pb.RangeResponse, error) {
	f.requests = append(f.requests, r)
	answer := &pb.RangeResponse{Header: &pb.ResponseHeader{Revision: 42}}
	for _, key := range f.keys {
		if bytes.Compare(key, r.Key) < 0 || bytes.Compare(key, r.RangeEnd) >= 0 {
			continue
		}
		if r.Limit > 0 && int64(len(answer.Kvs)) == r.Limit {
			answer.More = true
			break
		}
		answer.Kvs = append(answer.Kvs, &mvccpb.KeyValue{Key: key, Value: []byte("value")})
	}
	return answer, nil
}

func (f *fake) RangeStream(r *pb.RangeRequest, s pb.KV_RangeStreamServer) error {
	whole, err := f.Range(s.Context(), r)
	if err != nil {
		return err
	}
	for _, kv := range whole.Kvs {
		if err := s.Send(&pb.RangeStreamResponse{RangeResponse: &pb.RangeResponse{Kvs: []*mvccpb.KeyValue{kv}}}); err != nil {
			return err
		}
	}
	return s.Send(&pb.RangeStreamResponse{RangeResponse: &pb.RangeResponse{Header: whole.Header, More: whole.More}})
}

func TestList(t *testing.T) {
	f := &fake{}
	const pageKeys = 500
	const n = 2*pageKeys + 1
	for i := range n {
		f.keys = append(f.keys, fmt.Appendf(nil, "/registry/pods/%05d", i))
	}
	f.keys = append(f.keys, []byte("/registry/podtemplates/x"))
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	s := grpc.NewServer()
	pb.RegisterKVServer(s, f)
	go func() { _ = s.Serve(l) }() // Serve returns when s.Stop is called.
	t.Cleanup(s.Stop)
	conn, err := process.Dial(l.Addr().String())
	require.NoError(t, err)
	defer conn.Close()

	for how, limit := range map[Method]int64{Pages: pageKeys, Stream: 0} {
		f.requests = nil
		r, err := Request(t.Context(), conn, how, &pb.RangeRequest{Key: []byte("/registry/pods/"), RangeEnd: []byte("/registry/pods0"), Limit: limit})
		require.NoError(t, err, how)
		require.Equal(t, n, r.Keys, how)
		if how == Pages {
			require.Len(t, f.requests, 3)
			require.Equal(t, int64(42), f.requests[2].Revision, "all pages are of the first one's revision")
			require.Zero(t, f.requests[0].Revision)
		} else {
			require.Len(t, f.requests, 1, how)
		}
	}
	_, err = Request(t.Context(), conn, "backwards", &pb.RangeRequest{})
	require.Error(t, err)
}
