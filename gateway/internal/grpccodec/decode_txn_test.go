package grpccodec

import (
	"bytes"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/pebbledash/pebbledash/gateway/internal/request"
	"github.com/pebbledash/pebbledash/pkg/testing/kvreq"
	"github.com/pebbledash/pebbledash/storage/evaluate"
)

func wrap(field protowire.Number, content []byte) []byte {
	return protowire.AppendBytes(protowire.AppendTag(nil, field, protowire.BytesType), content)
}

func nest(txn []byte, levels int) []byte {
	for range levels {
		txn = wrap(failureField, wrap(nestedTxnField, txn))
	}
	return txn
}

// A transaction beyond the limits is refused without being decoded.
func TestHugeTxnIsNotDecoded(t *testing.T) {
	const maxOps = 128
	c := &Codec{MaxTotalTxnOps: request.MaxTotalOps(maxOps)}
	ops := bytes.Repeat(wrap(failureField, nil), 15_000)
	for name, b := range map[string][]byte{
		"comparisons":           bytes.Repeat(wrap(compareField, nil), 700_000),
		"operations":            ops,
		"nested operations":     nest(ops, 2),
		"behind unknown fields": append(protowire.AppendVarint(protowire.AppendTag(wrap(99, nil), compareField, protowire.VarintType), 1), ops...),
		"requests in one":       wrap(failureField, bytes.Repeat(append(wrap(1, nil), wrap(2, nil)...), 300_000)),
		"levels":                nest(nil, 3000),
	} {
		txn := new(pb.TxnRequest)
		require.Less(t, testing.AllocsPerRun(1, func() {
			require.NoError(t, c.Unmarshal(mem.BufferSlice{mem.SliceBuffer(b)}, txn))
			_, _ = c.DecodeShort(pb.KV_Txn_FullMethodName, b, nil)
		}), 2000., name)
		require.ErrorIs(t, request.CheckTxn(txn, maxOps), rpctypes.ErrGRPCTooManyOps, name)
		require.ErrorIs(t, request.CheckTxn(txn, 1<<20), rpctypes.ErrGRPCTooManyOps, name)
	}
}

// FuzzCountOps checks that nothing is decoded that was not counted, and that an ordinary encoding is counted exactly.
func FuzzCountOps(f *testing.F) {
	b, err := proto.Marshal(kvreq.KubeTxn("k", 7))
	require.NoError(f, err)
	f.Add(b)
	f.Add(nest(b, evaluate.MaxTxnDepth-1))
	f.Fuzz(func(t *testing.T, b []byte) {
		const many = 1 << 30
		left := countOps(b, many, many)
		txn := new(pb.TxnRequest)
		if proto.Unmarshal(b, txn) != nil {
			return
		}
		require.GreaterOrEqual(t, many-left, request.NumOps(txn))
		b, err := proto.Marshal(txn)
		require.NoError(t, err)
		require.Zero(t, countOps(b, many, request.NumOps(txn)))
	})
}

func TestDeepestTxnIsDecoded(t *testing.T) {
	require.Zero(t, countOps(nest(nil, evaluate.MaxTxnDepth-1), evaluate.MaxTxnDepth, evaluate.MaxTxnDepth-1))
}
