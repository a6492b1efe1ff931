package etcddir

import (
	"bytes"
	"cmp"
	"errors"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/pebbledash/pebbledash/storage/alarm"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// An access is a key or a range that a transaction names.
type access struct {
	key, end                            []byte
	reads, puts, deletes, comparesValue bool
	lease                               int64
}

// accesses lists the accesses of all branches of t, which may be nil.
func accesses(t *pb.TxnRequest) (all []access) {
	for _, c := range t.GetCompare() {
		all = append(all, access{key: c.Key, end: c.RangeEnd, reads: true, comparesValue: c.Target == pb.Compare_VALUE})
	}
	for _, op := range slices.Concat(t.GetSuccess(), t.GetFailure()) {
		switch get, put, del := op.GetRequestRange(), op.GetRequestPut(), op.GetRequestDeleteRange(); {
		case get != nil:
			all = append(all, access{key: get.Key, end: get.RangeEnd, reads: true})
		case put != nil:
			all = append(all, access{key: put.Key, reads: put.PrevKv, puts: true, lease: put.Lease})
		case del != nil:
			all = append(all, access{key: del.Key, end: del.RangeEnd, reads: del.PrevKv, deletes: true})
		default:
			all = append(all, accesses(op.GetRequestTxn())...)
		}
	}
	return all
}

func (r *replay) transact(t *pb.TxnRequest) error {
	if r.hasAlarm(alarm.NoSpace) && slices.ContainsFunc(accesses(t), func(a access) bool { return a.puts }) {
		if slices.ContainsFunc(slices.Concat(t.Success, t.Failure), func(op *pb.RequestOp) bool { return op.GetRequestPut() != nil }) {
			return nil
		}
		return errors.New("it is a nested put during a NOSPACE alarm")
	}
	ops := r.choose(t)
	if slices.ContainsFunc(ops, r.fails) {
		return nil
	}
	for _, op := range ops {
		switch put, del := op.GetRequestPut(), op.GetRequestDeleteRange(); {
		case op.GetRequestRange().GetRevision() < 0:
			return errors.New("it reads at a negative revision")
		case put != nil:
			r.put(put)
		case del != nil:
			r.deleteKeys(r.inRange(del.Key, del.RangeEnd))
		}
	}
	return nil
}

// choose returns the operations that t runs. Nested comparisons too see the state before the transaction.
func (r *replay) choose(t *pb.TxnRequest) (ops []*pb.RequestOp) {
	branch := t.GetSuccess()
	for _, c := range t.GetCompare() {
		found := r.inRange(c.Key, c.RangeEnd)
		if len(found) == 0 && c.Target != pb.Compare_VALUE {
			found = []*mvcc.Version{{}}
		}
		if len(found) == 0 || slices.ContainsFunc(found, func(v *mvcc.Version) bool { return !holds(c, v) }) {
			branch = t.Failure
		}
	}
	for _, op := range branch {
		ops = append(append(ops, op), r.choose(op.GetRequestTxn())...)
	}
	return ops
}

func holds(c *pb.Compare, v *mvcc.Version) bool {
	order := map[pb.Compare_CompareTarget]int{
		pb.Compare_VERSION: cmp.Compare(v.Head.Version, c.GetVersion()),
		pb.Compare_CREATE:  cmp.Compare(v.Head.Create, c.GetCreateRevision()),
		pb.Compare_MOD:     cmp.Compare(v.Head.Mod, c.GetModRevision()),
		pb.Compare_VALUE:   bytes.Compare(v.Value, c.GetValue()),
		pb.Compare_LEASE:   cmp.Compare(v.Head.Lease, c.GetLease()),
	}[c.Target]
	isFalse := map[pb.Compare_CompareResult]bool{
		pb.Compare_EQUAL: order != 0, pb.Compare_NOT_EQUAL: order == 0, pb.Compare_GREATER: order <= 0, pb.Compare_LESS: order >= 0,
	}[c.Result]
	return !isFalse
}

// fails reports whether op makes its whole transaction fail.
func (r *replay) fails(op *pb.RequestOp) bool {
	if put := op.GetRequestPut(); put != nil {
		return r.leases[put.Lease].ID != put.Lease || ((put.IgnoreValue || put.IgnoreLease) && r.keys[string(put.Key)] == nil)
	}
	rev := op.GetRequestRange().GetRevision()
	return rev > 0 && (rev < r.compacted || rev > r.revision)
}

func (r *replay) put(put *pb.PutRequest) {
	rev := r.revision + 1
	v := &mvcc.Version{Key: put.Key, Value: put.Value, Head: mvcc.Head{Create: rev, Mod: rev, Version: 1, Lease: put.Lease}}
	if old := r.keys[string(put.Key)]; old != nil {
		v.Head.Create = old.Head.Create
		v.Head.Version = old.Head.Version + 1
		if put.IgnoreValue {
			v.Value = old.Value
		}
		if put.IgnoreLease {
			v.Head.Lease = old.Head.Lease
		}
	}
	r.keys[string(put.Key)] = v
	r.record(v)
}

func (r *replay) deleteKeys(live []*mvcc.Version) {
	for _, v := range live {
		delete(r.keys, string(v.Key))
		r.record(&mvcc.Version{Key: v.Key, Tombstone: true})
	}
}

func (r *replay) record(v *mvcc.Version) {
	v.Rev = mvcc.Revision{Main: r.revision + 1, Sub: r.changes}
	r.changes++
	r.file.AddVersion(v)
}
