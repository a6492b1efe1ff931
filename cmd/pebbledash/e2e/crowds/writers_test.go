//go:build linux

package crowds

import (
	"context"
	"fmt"
	"math/rand/v2"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/encoding/protowire"
)

// These bounds keep the disks' images within the machine's memory, and leave processors for other draws. They hold back
// only writers that succeed, so a slow disk is the tighter limit.
const (
	// maxMemberBytes bounds the values that writers store in a draw.
	maxMemberBytes = 2e9
	// maxClusterBytes bounds the same, summed over the members.
	maxClusterBytes = 4.5e9
	// maxClusterBytesPerSecond and maxClusterWritesPerSecond are sums over the members too.
	maxClusterBytesPerSecond  = 90e6
	maxClusterWritesPerSecond = 6000
	// maxLiveBytes bounds the latest versions of a crowd's objects.
	maxLiveBytes = 100e6
)

// noise is a source of values that do not compress.
type noise []byte

func newNoise() noise {
	n := make(noise, 16<<20)
	_, _ = rand.NewChaCha8([32]byte{}).Read(n) // It never fails.
	return n
}

// value returns a part of the noise, without a copy.
func (n noise) value(random *rand.Rand, bytes int) []byte {
	at := random.IntN(len(n) - bytes)
	return n[at : at+bytes]
}

// writeCost returns the time that one successful write takes from the writers of a draw.
func (d *draw) writeCost(valueBytes int) time.Duration {
	members := float64(len(d.members))
	bytesPerSecond := min(min(maxMemberBytes, maxClusterBytes/members)/d.length.Seconds(), maxClusterBytesPerSecond/members)
	seconds := max(float64(valueBytes)/bytesPerSecond, members/maxClusterWritesPerSecond)
	return time.Duration(seconds * float64(time.Second))
}

func (pop *population) startWriters(ctx context.Context, c crowd, id *identity, r *recorder) error {
	conns := make([]*grpc.ClientConn, c.connections())
	for i := range conns {
		var err error
		if conns[i], err = id.connect(pop.endpoint(c, i)); err != nil {
			return err
		}
	}
	method := either(c.isTxn, pb.KV_Txn_FullMethodName, pb.KV_Put_FullMethodName)
	values := newNoise()
	var calls pacer
	for client := range c.clients {
		random := rand.New(rand.NewPCG(pop.draw.seed, uint64(client)))
		key := fmt.Sprintf("%scrowd/object-%d", c.prefix, client%(maxLiveBytes/c.valueBytes))
		write := func(ctx context.Context) string {
			request := encodeWrite(key, values.value(random, c.valueBytes), c.isTxn)
			return outcomeOf(conns[client%len(conns)].Invoke(ctx, method, request, nil, grpc.ForceCodecV2(encodedCodec{})))
		}
		go pop.repeat(ctx, c, client, &calls, r, write, func() {
			r.addBytes(c.valueBytes)
			pop.writes.pay(ctx, pop.draw.writeCost(c.valueBytes))
		})
	}
	return nil
}

// encodeWrite returns a PutRequest, or a TxnRequest with one put. It does not copy the value.
func encodeWrite(key string, value []byte, isTxn bool) mem.BufferSlice {
	// These are field numbers of etcd's rpc.proto.
	const (
		putKey       = 1
		putValue     = 2
		operationPut = 2
		txnSuccess   = 2
	)
	appendField := func(b []byte, field protowire.Number, length int) []byte {
		return protowire.AppendVarint(protowire.AppendTag(b, field, protowire.BytesType), uint64(length))
	}
	head := appendField(append(appendField(nil, putKey, len(key)), key...), putValue, len(value))
	if isTxn {
		for _, field := range []protowire.Number{operationPut, txnSuccess} {
			head = append(appendField(nil, field, len(head)+len(value)), head...)
		}
	}
	return mem.BufferSlice{mem.SliceBuffer(head), mem.SliceBuffer(value)}
}

// encodedCodec sends requests that are already encoded, and discards the answers.
type encodedCodec struct{}

func (encodedCodec) Name() string { return "proto" }

func (encodedCodec) Marshal(v any) (mem.BufferSlice, error) { return v.(mem.BufferSlice), nil }

func (encodedCodec) Unmarshal(mem.BufferSlice, any) error { return nil }
