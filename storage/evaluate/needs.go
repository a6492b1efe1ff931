package evaluate

import "github.com/pebbledash/pebbledash/storage/mvcc"

// Router maps keys to groups. *route.Table implements it.
type Router interface {
	// Of returns the group that owns key.
	Of(key []byte) mvcc.GroupID
	// OwnersOf returns the groups that own keys in span.
	OwnersOf(span mvcc.Span) mvcc.GroupSet
}

// Needs returns the groups that a request touches. For a transaction, it considers all compares and both branches. For
// a request without keys, it returns core.
//
// NB: the result can be incomplete. If a put is the first in its group to use a lease, that put also writes to
// core. Evaluation detects this case later, and returns ErrMultiGroup.
func Needs(op Op, r Router, l Leases) mvcc.GroupSet {
	groups := needs(op, r)
	if revoke, ok := op.(*LeaseRevoke); ok {
		for _, g := range l.Groups(revoke.ID) {
			groups = groups.With(g)
		}
		return groups.With(mvcc.CoreGroup)
	}
	if groups == 0 {
		return groups.With(mvcc.CoreGroup)
	}
	return groups
}

func needs(op Op, r Router) (groups mvcc.GroupSet) {
	switch op := op.(type) {
	case *Put:
		return groups.With(r.Of(op.Key))
	case *DeleteRange:
		return touches(r, op.Key, op.End)
	case *Range:
		return touches(r, op.Key, op.End)
	case *Import:
		// An Import may write any key.
		return r.OwnersOf(mvcc.SpanOf([]byte{0}, []byte{0}))
	case *Txn:
		for i := range op.Compare {
			groups |= touches(r, op.Compare[i].Key, op.Compare[i].End)
		}
		for _, o := range op.Success {
			groups |= needs(o, r)
		}
		for _, o := range op.Failure {
			groups |= needs(o, r)
		}
	}
	return groups
}

// touches returns the groups that own keys in [key, end). The arguments have the same meaning as in etcd's requests.
func touches(r Router, key, end []byte) mvcc.GroupSet {
	if len(end) == 0 {
		return mvcc.GroupSet(0).With(r.Of(key))
	}
	return r.OwnersOf(mvcc.SpanOf(key, end))
}
