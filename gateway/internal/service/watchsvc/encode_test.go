package watchsvc

import (
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/proto"

	"github.com/pebbledash/pebbledash/gateway/internal/grpccodec"
	"github.com/pebbledash/pebbledash/gateway/internal/pbencode"
	"github.com/pebbledash/pebbledash/gateway/internal/rpcerr"
)

func randomKV(rnd *rand.Rand) *mvccpb.KeyValue {
	num := func() int64 {
		switch rnd.IntN(4) {
		case 0:
			return 0
		case 1:
			return rnd.Int64()
		case 2:
			return -1
		default:
			return rnd.Int64N(300)
		}
	}
	bytes := func(sizes ...int) []byte {
		b := make([]byte, sizes[rnd.IntN(len(sizes))])
		for i := range b {
			b[i] = byte(rnd.Uint32())
		}
		return b
	}
	return &mvccpb.KeyValue{
		Key: bytes(0, 1, 60, 200), CreateRevision: num(), ModRevision: num(), Version: num(), Lease: num(),
		Value: bytes(0, 1, 127, 128, 1000, pbencode.MinSharedBytes-1, pbencode.MinSharedBytes, 20_000),
	}
}

// randomMessage returns a message, and the response that it encodes.
func randomMessage(rnd *rand.Rand, events int) (*eventsMessage, *pb.WatchResponse) {
	m := &eventsMessage{id: rnd.Int64N(3) - 1, fragment: rnd.IntN(2) == 0}
	m.header.ClusterId = rnd.Uint64()
	m.header.MemberId = rnd.Uint64()
	m.header.Revision = rnd.Int64N(1000)
	m.header.RaftTerm = rnd.Uint64N(3)
	var all []*mvccpb.Event
	for range events {
		ev := &mvccpb.Event{Type: mvccpb.Event_EventType(rnd.IntN(2)), Kv: randomKV(rnd)}
		switch rnd.IntN(4) {
		case 0, 1:
			ev.PrevKv = randomKV(rnd)
		case 2:
			ev.PrevKv = &mvccpb.KeyValue{}
		}
		all = append(all, ev)
		m.events = append(m.events, pbencode.NewEvent(ev.Type, ev.Kv, ev.PrevKv))
	}
	return m, &pb.WatchResponse{
		Header: proto.CloneOf(&m.header), WatchId: m.id, Fragment: m.fragment, Events: all,
	}
}

func decode(t *testing.T, buffers mem.BufferSlice) *pb.WatchResponse {
	t.Helper()
	got := &pb.WatchResponse{}
	require.NoError(t, proto.Unmarshal(buffers.Materialize(), got))
	buffers.Free()
	return got
}

// Our encoding equals protobuf's.
func TestEventsMessage(t *testing.T) {
	const seed = 3
	rnd := rand.New(rand.NewPCG(seed, seed))
	for range 500 {
		m, want := randomMessage(rnd, rnd.IntN(5))
		buffers := m.WireBuffers()
		require.Equal(t, proto.Size(want), buffers.Len())
		got := decode(t, buffers)
		require.True(t, proto.Equal(want, got), "%v\n%v", want, got)
	}
}

// This test fails if a message gains a field, because our encoders would silently omit it.
func TestEncodersKnowAllFields(t *testing.T) {
	for m, want := range map[proto.Message]string{
		&pb.WatchResponse{}:       "header watch_id created canceled compact_revision cancel_reason fragment events",
		&pb.ResponseHeader{}:      "cluster_id member_id revision raft_term",
		&pb.RangeResponse{}:       "header kvs more count",
		&pb.RangeStreamResponse{}: "range_response",
		&pb.PutResponse{}:         "header prev_kv",
		&pb.DeleteRangeResponse{}: "header deleted prev_kvs",
		&pb.TxnResponse{}:         "header succeeded responses",
		&pb.ResponseOp{}:          "response_range response_put response_delete_range response_txn",
		&mvccpb.Event{}:           "type kv prev_kv",
		&mvccpb.KeyValue{}:        "key create_revision mod_revision version value lease",
	} {
		var names string
		for i, fields := 0, m.ProtoReflect().Descriptor().Fields(); i < fields.Len(); i++ {
			names += " " + string(fields.Get(i).Name())
		}
		require.Equal(t, " "+want, names)
	}
}

// Fragments are cut where etcd cuts them.
func TestSendFragments(t *testing.T) {
	const seed = 5
	rnd := rand.New(rand.NewPCG(seed, seed))
	for range 300 {
		m, want := randomMessage(rnd, rnd.IntN(12))
		m.fragment = false
		want.Fragment = false
		limit := []int{1, 100, 5_000, 30_000, 1 << 20}[rnd.IntN(5)]
		var got []*pb.WatchResponse
		require.NoError(t, m.sendFragments(limit, func(sent any) error {
			got = append(got, decode(t, sent.(*eventsMessage).WireBuffers()))
			return nil
		}))
		require.Len(t, m.events, len(want.Events), "sendFragments must restore the events of the message")
		parts := cutLikeEtcd(want, limit)
		require.Len(t, got, len(parts))
		for i := range parts {
			require.True(t, proto.Equal(parts[i], got[i]), "part %d of %d", i, len(parts))
		}
	}
	m, _ := randomMessage(rnd, 3)
	require.ErrorIs(t, m.sendFragments(1, func(any) error { return rpcerr.ErrInternal }), rpcerr.ErrInternal)
}

// cutLikeEtcd returns the fragments that etcd would send, using protobuf's own computation of sizes.
func cutLikeEtcd(whole *pb.WatchResponse, limit int) (parts []*pb.WatchResponse) {
	if proto.Size(whole) < limit || len(whole.Events) < 2 {
		return []*pb.WatchResponse{whole}
	}
	for rest := whole.Events; len(rest) > 0; {
		part := &pb.WatchResponse{Header: whole.Header, WatchId: whole.WatchId, Fragment: true, Events: rest[:1]}
		for n := 2; n <= len(rest); n++ {
			longer := proto.CloneOf(part)
			longer.Events = rest[:n]
			if proto.Size(longer) >= limit {
				break
			}
			part = longer
		}
		rest = rest[len(part.Events):]
		part.Fragment = len(rest) > 0
		parts = append(parts, part)
	}
	return parts
}

func BenchmarkEventsMessage(b *testing.B) {
	for _, size := range []int{256, 1 << 10, 16 << 10} {
		ev := &mvccpb.Event{Kv: &mvccpb.KeyValue{
			Key: make([]byte, 40), Value: make([]byte, size), CreateRevision: 1 << 20, ModRevision: 1 << 20, Version: 1,
		}}
		m := &eventsMessage{id: 7, events: []pbencode.Event{pbencode.NewEvent(ev.Type, ev.Kv, nil)}}
		m.header.ClusterId = 1 << 62
		m.header.MemberId = 1 << 61
		m.header.Revision = 1 << 20
		m.header.RaftTerm = 2
		b.Run(fmt.Sprintf("hand/%d", size), func(b *testing.B) {
			b.ReportAllocs()
			c := new(grpccodec.Codec)
			for b.Loop() {
				buffers, err := c.Marshal(m)
				require.NoError(b, err)
				buffers.Free()
			}
		})
		b.Run(fmt.Sprintf("protobuf/%d", size), func(b *testing.B) {
			b.ReportAllocs()
			c := new(grpccodec.Codec)
			for b.Loop() {
				a := &struct {
					resp   pb.WatchResponse
					header pb.ResponseHeader
				}{}
				a.resp.Header = &a.header
				a.resp.WatchId = 7
				a.header.ClusterId = 1 << 62
				a.header.MemberId = 1 << 61
				a.header.Revision = 1 << 20
				a.header.RaftTerm = 2
				a.resp.Events = []*mvccpb.Event{ev}
				buffers, err := c.Marshal(&a.resp)
				require.NoError(b, err)
				buffers.Free()
			}
		})
	}
}
