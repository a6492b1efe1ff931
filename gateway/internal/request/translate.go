package request

import (
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/pebbledash/pebbledash/storage/evaluate"
)

// This file turns validated requests into the store's operations. Keys and values are not copied, so the caller must
// not modify a request after translating it.

// ToRange translates a range request.
func ToRange(r *pb.RangeRequest) evaluate.Range {
	// NB: do not clamp a negative Revision to 0. Inside a transaction, a read at a negative revision must fail if the
	// store has ever been compacted.
	return evaluate.Range{
		Key:        r.Key,
		End:        r.RangeEnd,
		Limit:      max(r.Limit, 0),
		Revision:   r.Revision,
		SortTarget: evaluate.SortTarget(r.SortTarget),
		SortOrder:  evaluate.SortOrder(r.SortOrder),
		KeysOnly:   r.KeysOnly,
		CountOnly:  r.CountOnly,
		MinMod:     r.MinModRevision,
		MaxMod:     r.MaxModRevision,
		MinCreate:  r.MinCreateRevision,
		MaxCreate:  r.MaxCreateRevision,
	}
}

// ToPut translates a put.
func ToPut(r *pb.PutRequest) evaluate.Put {
	return evaluate.Put{
		Key:         r.Key,
		Value:       r.Value,
		Lease:       r.Lease,
		PrevKV:      r.PrevKv,
		IgnoreValue: r.IgnoreValue,
		IgnoreLease: r.IgnoreLease,
	}
}

// ToDelete translates a deletion.
func ToDelete(r *pb.DeleteRangeRequest) evaluate.DeleteRange {
	return evaluate.DeleteRange{Key: r.Key, End: r.RangeEnd, PrevKV: r.PrevKv}
}

// translatedTxn is a translated transaction. Its inline arrays are large enough for kube-apiserver's transactions, so
// translating one takes a single allocation.
type translatedTxn struct {
	Txn evaluate.Txn
	// Serializable matters only for a read-only transaction. It is set if the transaction has at least one operation,
	// and every operation is a serializable range.
	Serializable bool

	compares [1]evaluate.Compare
	success  [1]evaluate.Op
	failure  [1]evaluate.Op
	put      [1]evaluate.Put
	del      [1]evaluate.DeleteRange
	ranges   [2]evaluate.Range
	// These fields count the used elements of the put, del and ranges arrays.
	usedPuts, usedDels, usedRanges int
}

// ToTxn translates a transaction.
func ToTxn(r *pb.TxnRequest) *translatedTxn {
	t := &translatedTxn{Serializable: true}
	t.Txn.Compare = toCompares(r.GetCompare(), t.compares[:0])
	t.Txn.Success = t.ops(r.GetSuccess(), t.success[:0])
	t.Txn.Failure = t.ops(r.GetFailure(), t.failure[:0])
	if len(r.GetSuccess())+len(r.GetFailure()) == 0 {
		// Unlike in etcd, a transaction that has only comparisons is linearizable.
		t.Serializable = false
	}
	return t
}

func (t *translatedTxn) ops(from []*pb.RequestOp, to []evaluate.Op) []evaluate.Op {
	if len(from) > cap(to) {
		to = make([]evaluate.Op, 0, len(from))
	}
	for _, op := range from {
		to = append(to, t.op(op))
	}
	return to
}

func (t *translatedTxn) op(op *pb.RequestOp) evaluate.Op {
	switch u := op.GetRequest().(type) {
	case *pb.RequestOp_RequestRange:
		r := nextOrNew(t.ranges[:], &t.usedRanges)
		*r = ToRange(u.RequestRange)
		t.Serializable = t.Serializable && u.RequestRange.Serializable
		return r
	case *pb.RequestOp_RequestPut:
		p := nextOrNew(t.put[:], &t.usedPuts)
		*p = ToPut(u.RequestPut)
		return p
	case *pb.RequestOp_RequestDeleteRange:
		d := nextOrNew(t.del[:], &t.usedDels)
		*d = ToDelete(u.RequestDeleteRange)
		return d
	case *pb.RequestOp_RequestTxn:
		// As in etcd, a transaction that contains a nested transaction is always linearizable.
		t.Serializable = false
		return &evaluate.Txn{
			Compare: toCompares(u.RequestTxn.GetCompare(), nil),
			Success: t.ops(u.RequestTxn.GetSuccess(), nil),
			Failure: t.ops(u.RequestTxn.GetFailure(), nil),
		}
	default:
		// Unreachable: validate.go refuses any RequestOp that has no operation set.
		panic("gateway: a transaction has an operation that was not validated")
	}
}

// nextOrNew returns the next unused element of the given slice, or a new value if all are used.
func nextOrNew[T any](inline []T, used *int) *T {
	if *used == len(inline) {
		return new(T)
	}
	*used++
	return &inline[*used-1]
}

func toCompares(from []*pb.Compare, to []evaluate.Compare) []evaluate.Compare {
	if len(from) > cap(to) {
		to = make([]evaluate.Compare, 0, len(from))
	}
	for _, c := range from {
		if cmp, holds := toCompare(c); !holds {
			to = append(to, cmp)
		}
	}
	return to
}

// toCompare translates a comparison. If alwaysTrue is set, the comparison needs no evaluation.
func toCompare(c *pb.Compare) (cmp evaluate.Compare, alwaysTrue bool) {
	cmp = evaluate.Compare{Key: c.Key, End: c.RangeEnd}
	// As in etcd, an operand counts as 0 or empty if it is missing or has the wrong type.
	switch c.Target {
	case pb.Compare_VERSION:
		cmp.Target = evaluate.CompareVersion
		cmp.Number = c.GetVersion()
	case pb.Compare_CREATE:
		cmp.Target = evaluate.CompareCreate
		cmp.Number = c.GetCreateRevision()
	case pb.Compare_MOD:
		cmp.Target = evaluate.CompareMod
		cmp.Number = c.GetModRevision()
	case pb.Compare_LEASE:
		cmp.Target = evaluate.CompareLease
		cmp.Number = c.GetLease()
	case pb.Compare_VALUE:
		cmp.Target = evaluate.CompareValue
		cmp.Value = c.GetValue()
	default:
		// As in etcd, if Target is unknown, the two sides of the comparison count as equal.
		if c.Result == pb.Compare_NOT_EQUAL || c.Result == pb.Compare_GREATER || c.Result == pb.Compare_LESS {
			return alwaysFalse(c.Key), false
		}
		return cmp, true
	}

	switch c.Result {
	case pb.Compare_EQUAL:
		cmp.Result = evaluate.CompareEqual
	case pb.Compare_GREATER:
		cmp.Result = evaluate.CompareGreater
	case pb.Compare_LESS:
		cmp.Result = evaluate.CompareLess
	case pb.Compare_NOT_EQUAL:
		cmp.Result = evaluate.CompareNotEqual
	default:
		// The operator is unknown. etcd treats such a comparison as true, and so does this server.
		if c.Target != pb.Compare_VALUE {
			return cmp, true
		}
		// Value comparisons are the exception: etcd treats them as true if the key exists (version > 0), else false.
		return evaluate.Compare{
			Target: evaluate.CompareVersion, Result: evaluate.CompareGreater, Key: c.Key, End: c.RangeEnd,
		}, false
	}
	return cmp, false
}

// alwaysFalse returns a comparison that cannot succeed: no key has a version below 0.
func alwaysFalse(key []byte) evaluate.Compare {
	return evaluate.Compare{Target: evaluate.CompareVersion, Result: evaluate.CompareLess, Key: key}
}
