package rows

import (
	"context"
	"fmt"
	"slices"
	"sync"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

// tooLarge matches the refusals of a request above the limit of bytes.
const tooLarge = "too large|larger than max"

func kvForms() forms {
	return forms{
		pb.KV_Range_FullMethodName: rangeRows(),
		pb.KV_RangeStream_FullMethodName: {
			{Name: "all pods", request: always(rangeOf(pods, &pb.RangeRequest{}))},
			{Name: "all events' keys", request: always(rangeOf(events, &pb.RangeRequest{KeysOnly: true}))},
		},
		pb.KV_Put_FullMethodName: {
			{Name: "1 KB", request: putOf(1000)},
			{Name: "1 KB by 32 clients", Clients: 32, request: putOf(1000)},
			{Name: "100 KB", request: putOf(100_000)},
			{Name: "1 MB", request: putOf(1_000_000)},
			{Name: "past the limit", Refusal: tooLarge, request: putOf(1_800_000)},
			{Name: "a pod with its previous value", request: func(_ *Session, n int64) proto.Message {
				return &pb.PutRequest{Key: podKey(1 + n%200), Value: podValues().Value(int(1+n%200), int(n)), PrevKv: true}
			}},
			{Name: "with a token", IsExclusive: true, open: logInAs(appUser), close: disableAuth, request: putOf(1000)},
		},
		pb.KV_DeleteRange_FullMethodName: {
			{Name: "one key", prepare: putOwnKeys(1, 0), request: func(_ *Session, n int64) proto.Message {
				return &pb.DeleteRangeRequest{Key: []byte(ownPrefix(n) + "0")}
			}},
			{Name: "100 keys", prepare: putOwnKeys(100, 0), request: deleteOwnKeys(false)},
			{Name: "100 keys with previous values", prepare: putOwnKeys(100, 0), request: deleteOwnKeys(true)},
			{Name: "an empty range", request: always(&pb.DeleteRangeRequest{Key: []byte(drained), RangeEnd: endOf(drained)})},
		},
		pb.KV_Txn_FullMethodName: txnRows(),
		pb.KV_Compact_FullMethodName: {{
			Name: "1,000 versions", IsExclusive: true, Compacts: true,
			prepare: inOrder(
				putMany(1000, 100, func(_, i int64) *pb.PutRequest { return &pb.PutRequest{Key: writtenKey(i), Value: randomValue(i, 500)} }),
				func(ctx context.Context, s *Session, _ int64) error { return noteRevision(ctx, s) }),
			request: func(s *Session, _ int64) proto.Message {
				return &pb.CompactionRequest{Revision: s.revision, Physical: true}
			},
		}},
	}
}

func rangeRows() []Row {
	onePod := func(_ *Session, n int64) proto.Message { return &pb.RangeRequest{Key: podKey(n * 37 % numPods)} }
	return []Row{
		{Name: "one pod", request: onePod},
		{Name: "one pod by 32 clients", Clients: 32, request: onePod},
		{Name: "one event, serializable", request: func(_ *Session, n int64) proto.Message {
			return &pb.RangeRequest{Key: eventKey(n * 37 % numEvents), Serializable: true}
		}},
		{Name: "a missing key", request: always(&pb.RangeRequest{Key: []byte("/registry/health")})},
		{Name: "1 MB", request: always(&pb.RangeRequest{Key: thingKey(0)})},
		{Name: "a key with many versions", request: always(&pb.RangeRequest{Key: []byte(busyKey)})},
		{Name: "a namespace's pods", request: always(rangeOf(pods+"ns-0003/", &pb.RangeRequest{}))},
		{Name: "a namespace's pods at an old revision", request: func(s *Session, _ int64) proto.Message {
			return rangeOf(pods+"ns-0000/", &pb.RangeRequest{Revision: s.Store.Revision})
		}},
		{Name: "a page of 500 events", request: always(rangeOf(events, &pb.RangeRequest{Limit: 500}))},
		{Name: "all pods", request: always(rangeOf(pods, &pb.RangeRequest{}))},
		{Name: "all events' keys", request: always(rangeOf(events, &pb.RangeRequest{KeysOnly: true}))},
		{Name: "the count of events", request: always(rangeOf(events, &pb.RangeRequest{CountOnly: true}))},
		{Name: "the count of all keys", request: always(rangeOf("/", &pb.RangeRequest{CountOnly: true}))},
		{Name: "the last event", request: always(rangeOf(events, &pb.RangeRequest{Limit: 1, SortOrder: pb.RangeRequest_DESCEND}))},
		{Name: "pods sorted by value", request: always(rangeOf(pods, &pb.RangeRequest{Limit: 100, SortTarget: pb.RangeRequest_VALUE}))},
		{Name: "pods changed since", request: func(s *Session, _ int64) proto.Message {
			return rangeOf(pods, &pb.RangeRequest{MinModRevision: s.Store.Revision, KeysOnly: true})
		}},
		{Name: "a queue's first key", request: always(rangeOf(queue, &pb.RangeRequest{Limit: 1}))},
		{Name: "a queue's oldest key", request: always(rangeOf(queue, &pb.RangeRequest{Limit: 1, SortTarget: pb.RangeRequest_CREATE}))},
		{Name: "a queue's count", request: always(rangeOf(queue, &pb.RangeRequest{CountOnly: true}))},
		{Name: "with a token", IsExclusive: true, open: logInAs(appUser), close: disableAuth, request: always(&pb.RangeRequest{Key: writtenKey(0)})},
	}
}

func txnRows() []Row {
	putAndList := func(_ *Session, n int64) proto.Message {
		return &pb.TxnRequest{Success: []*pb.RequestOp{smallPut(writtenKey(n)), rangeOp(rangeOf(pods+"ns-0001/pod-00010", &pb.RangeRequest{KeysOnly: true}))}}
	}
	return []Row{
		{Name: "an update", request: update},
		{Name: "an update by 32 clients", Clients: 32, request: update},
		{Name: "a failed comparison", request: always(&pb.TxnRequest{
			Compare: []*pb.Compare{isMissing(podKey(1), nil)}, Failure: []*pb.RequestOp{rangeOp(&pb.RangeRequest{Key: podKey(1)})},
			Success: []*pb.RequestOp{smallPut(podKey(1))},
		})},
		{Name: "a put and a prefix's get", request: putAndList},
		{Name: "a put and a prefix's get by 32 clients", Clients: 32, request: putAndList},
		{Name: "a put and all pods", request: always(&pb.TxnRequest{
			Success: []*pb.RequestOp{smallPut(writtenKey(0)), rangeOp(rangeOf(pods, &pb.RangeRequest{}))},
		})},
		{Name: "three groups", request: always(&pb.TxnRequest{Success: []*pb.RequestOp{
			smallPut(writtenKey(0)), smallPut([]byte("/registry/leases/written/a")), smallPut([]byte(events + "written/a")),
		}})},
		{Name: "128 puts", request: func(_ *Session, n int64) proto.Message {
			txn := &pb.TxnRequest{}
			for i := range int64(128) {
				txn.Success = append(txn.Success, putOp(&pb.PutRequest{Key: writtenKey(i), Value: randomValue(n+i, 200)}))
			}
			return txn
		}},
		{Name: "128 gets", request: func(*Session, int64) proto.Message {
			txn := &pb.TxnRequest{}
			for i := range int64(128) {
				txn.Success = append(txn.Success, rangeOp(&pb.RangeRequest{Key: eventKey(37 * i)}))
			}
			return txn
		}},
		{Name: "a comparison of an empty range", request: always(&pb.TxnRequest{
			Compare: []*pb.Compare{isMissing([]byte(drained), endOf(drained))}, Success: []*pb.RequestOp{smallPut(writtenKey(0))},
		})},
		{Name: "nested 100 times", request: func(*Session, int64) proto.Message { return nestedTxn() }},
		{Name: "past the limit of operations", Refusal: "too many operations|" + tooLarge, request: always(&pb.TxnRequest{
			Success: slices.Repeat([]*pb.RequestOp{rangeOp(&pb.RangeRequest{Key: []byte("k")})}, 50_000),
		})},
	}
}

var nestedTxn = sync.OnceValue(func() *pb.TxnRequest {
	txn := &pb.TxnRequest{Success: []*pb.RequestOp{smallPut(writtenKey(0))}}
	for range 100 {
		txn = &pb.TxnRequest{Success: []*pb.RequestOp{{Request: &pb.RequestOp_RequestTxn{RequestTxn: txn}}}}
	}
	return txn
})

// update has the form of kube-apiserver's update. Its comparison always succeeds.
func update(_ *Session, n int64) proto.Message {
	key := writtenKey(n)
	return &pb.TxnRequest{
		Compare: []*pb.Compare{{Key: key, Target: pb.Compare_MOD, Result: pb.Compare_NOT_EQUAL, TargetUnion: &pb.Compare_ModRevision{ModRevision: 1}}},
		Success: []*pb.RequestOp{putOp(&pb.PutRequest{Key: key, Value: randomValue(n, 1000)})},
		Failure: []*pb.RequestOp{rangeOp(&pb.RangeRequest{Key: key})},
	}
}

// rangeOf gives a request the range of a prefix.
func rangeOf(prefix string, r *pb.RangeRequest) *pb.RangeRequest {
	r.Key = []byte(prefix)
	r.RangeEnd = endOf(prefix)
	return r
}

func isMissing(key, end []byte) *pb.Compare {
	return &pb.Compare{Key: key, RangeEnd: end, Target: pb.Compare_CREATE, TargetUnion: &pb.Compare_CreateRevision{}}
}

func putOp(r *pb.PutRequest) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: r}}
}

func rangeOp(r *pb.RangeRequest) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: r}}
}

func smallPut(key []byte) *pb.RequestOp {
	return putOp(&pb.PutRequest{Key: key, Value: []byte("small")})
}

// writtenKey returns one of a few keys, so that the store does not grow.
func writtenKey(n int64) []byte { return fmt.Appendf(nil, "%skey-%d", written, n%128) }

func putOf(bytes int) func(*Session, int64) proto.Message {
	return func(_ *Session, n int64) proto.Message {
		return &pb.PutRequest{Key: fmt.Appendf(nil, "%ssize-%d-%d", written, bytes, n%4), Value: randomValue(n, bytes)}
	}
}

// ownPrefix is used only by call n.
func ownPrefix(n int64) string { return fmt.Sprintf("/calls/%d/", n) }

// putOwnKeys returns a step that writes keys below ownPrefix. Their lease is firstLease+n, or none if firstLease is 0.
func putOwnKeys(count, firstLease int64) step {
	return putMany(count, 100, func(n, i int64) *pb.PutRequest {
		put := &pb.PutRequest{Key: fmt.Append(nil, ownPrefix(n), i), Value: randomValue(n+i, 500)}
		if firstLease != 0 {
			put.Lease = firstLease + n
		}
		return put
	})
}

func deleteOwnKeys(prevKV bool) func(*Session, int64) proto.Message {
	return func(_ *Session, n int64) proto.Message {
		return &pb.DeleteRangeRequest{Key: []byte(ownPrefix(n)), RangeEnd: endOf(ownPrefix(n)), PrevKv: prevKV}
	}
}
