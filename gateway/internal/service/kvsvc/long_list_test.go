package kvsvc

import (
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"github.com/pebbledash/pebbledash/gateway/internal/grpccodec"
)

func TestPadding(t *testing.T) {
	for n := minPadding; n < 100; n++ {
		b := appendPadding(nil, n)
		require.Len(t, b, n)
		got := new(pb.RangeResponse)
		require.NoError(t, proto.Unmarshal((&grpccodec.ListEnd{Count: 7}).AppendSuffix(b), got))
		require.True(t, proto.Equal(&pb.RangeResponse{Count: 7}, got))
	}
}
