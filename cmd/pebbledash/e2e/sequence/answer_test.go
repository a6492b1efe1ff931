package sequence

import (
	"bytes"
	"cmp"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// maxStableSort is the largest number of elements for which etcd's sort is stable.
const maxStableSort = 12

// normalize removes the parts of a response that may differ between etcd and Pebbledash (see doc.go). It works in
// place.
func normalize(req proto.Message, a answer) answer {
	if a.err != nil {
		return a
	}
	normalizeHeader(a.resp)
	switch r := a.resp.(type) {
	case *pb.RangeResponse:
		normalizeRange(req.(*pb.RangeRequest), r)
	case *pb.TxnResponse:
		normalizeTxn(req.(*pb.TxnRequest), r)
	case *pb.LeaseTimeToLiveResponse:
		if 0 < r.TTL && r.TTL <= r.GrantedTTL {
			r.TTL = r.GrantedTTL
		}
		slices.SortFunc(r.Keys, bytes.Compare)
	case *pb.LeaseLeasesResponse:
		slices.SortFunc(r.Leases, func(a, b *pb.LeaseStatus) int { return cmp.Compare(a.ID, b.ID) })
	case *pb.WatchResponse:
		if r.CompactRevision != 0 {
			r.Header = nil
		}
	}
	return a
}

// normalizeHeader reduces a header to its revision.
func normalizeHeader(resp proto.Message) {
	m := resp.ProtoReflect()
	field := m.Descriptor().Fields().ByName("header")
	if field == nil || !m.Has(field) {
		return
	}
	h := m.Get(field).Message().Interface().(*pb.ResponseHeader)
	m.Set(field, protoreflect.ValueOfMessage((&pb.ResponseHeader{Revision: h.Revision}).ProtoReflect()))
}

func normalizeTxn(req *pb.TxnRequest, r *pb.TxnResponse) {
	branch := req.Failure
	if r.Succeeded {
		branch = req.Success
	}
	if len(branch) != len(r.Responses) {
		return // The comparison will fail anyway.
	}
	for i, op := range r.Responses {
		switch op := op.Response.(type) {
		case *pb.ResponseOp_ResponseRange:
			normalizeHeader(op.ResponseRange)
			if q := branch[i].GetRequestRange(); q != nil {
				normalizeRange(q, op.ResponseRange)
			}
		case *pb.ResponseOp_ResponsePut:
			normalizeHeader(op.ResponsePut)
		case *pb.ResponseOp_ResponseDeleteRange:
			normalizeHeader(op.ResponseDeleteRange)
		case *pb.ResponseOp_ResponseTxn:
			normalizeHeader(op.ResponseTxn)
			if q := branch[i].GetRequestTxn(); q != nil {
				normalizeTxn(q, op.ResponseTxn)
			}
		}
	}
}

func normalizeRange(req *pb.RangeRequest, r *pb.RangeResponse) {
	if req.KeysOnly && req.SortTarget != pb.RangeRequest_VALUE {
		for _, kv := range r.Kvs {
			kv.Lease = 0
		}
	}
	if target := compareFuncFor(req.SortTarget); target != nil && r.Count > maxStableSort {
		for rest := r.Kvs; len(rest) > 0; {
			n := 1
			for n < len(rest) && target(rest[n], rest[0]) == 0 {
				n++
			}
			slices.SortFunc(rest[:n], func(a, b *mvccpb.KeyValue) int { return bytes.Compare(a.Key, b.Key) })
			rest = rest[n:]
		}
	}
}

// compareFuncFor returns the comparison function for a sort target, or nil if the target is the key.
func compareFuncFor(t pb.RangeRequest_SortTarget) func(a, b *mvccpb.KeyValue) int {
	switch t {
	case pb.RangeRequest_VERSION:
		return func(a, b *mvccpb.KeyValue) int { return cmp.Compare(a.Version, b.Version) }
	case pb.RangeRequest_CREATE:
		return func(a, b *mvccpb.KeyValue) int { return cmp.Compare(a.CreateRevision, b.CreateRevision) }
	case pb.RangeRequest_MOD:
		return func(a, b *mvccpb.KeyValue) int { return cmp.Compare(a.ModRevision, b.ModRevision) }
	case pb.RangeRequest_VALUE:
		// A keys-only response has no values, so all its elements compare equal.
		return func(a, b *mvccpb.KeyValue) int { return bytes.Compare(a.Value, b.Value) }
	default:
		return nil
	}
}
