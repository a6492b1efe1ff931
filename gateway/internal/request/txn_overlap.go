package request

import (
	"bytes"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

// This file rejects transactions that put a key twice, or that both put and delete a key. Operations in nested
// transactions are included. Deleting a key twice is allowed. The success and failure branches never conflict with each
// other, because only one of them runs.
//
// The check is stricter than etcd's. etcd accepts the following transactions, but then fails while applying them, and
// again at every restart:
//   - One nested transaction puts a key, and a later nested transaction deletes the key.
//   - A transaction deletes a range with no upper bound (range end "\x00"), and puts a key in that range.

// A span is the key range of a delete.
type span struct {
	start, end []byte
	// point is set if the span is a single key. span.end is then nil.
	point bool
	// open is set if the span has no upper bound. span.end is then nil.
	open bool
	// owner is the index of the transaction operation that deletes this range, directly or in a nested transaction.
	owner int32
}

func spanOf(r *pb.DeleteRangeRequest, owner int32) span {
	s := span{start: r.GetKey(), owner: owner}
	switch end := r.GetRangeEnd(); {
	case len(end) == 0:
		s.point = true
	case len(end) == 1 && end[0] == 0:
		s.open = true
	default:
		s.end = end
	}
	return s
}

// reaches reports whether s extends far enough to include key.
// REQUIRES: key is not before s.start.
func (s *span) reaches(key []byte) bool {
	switch {
	case s.open:
		return true
	case s.point:
		return bytes.Equal(key, s.start)
	default:
		return bytes.Compare(key, s.end) < 0
	}
}

// endsAfter reports whether s ends after t.
func (s *span) endsAfter(t *span) bool {
	if s.open || t.open {
		return s.open && !t.open
	}
	sEnd := s.end
	tEnd := t.end
	if s.point {
		sEnd = s.start
	}
	if t.point {
		tEnd = t.start
	}
	if c := bytes.Compare(sEnd, tEnd); c != 0 {
		return c > 0
	}
	// Both spans end at the same key. A single-key span includes that key, but a range excludes it.
	return s.point && !t.point
}

// A putKey is the key of a put.
type putKey struct {
	key []byte
	// owner is the index of the top-level operation that contains the put.
	owner int32
}

// changes holds the puts and deletes of a list of operations.
type changes struct {
	puts []putKey
	dels []span
}

// smallTxn is the largest number of operations for which checkSmall is faster than sorting.
const smallTxn = 8

// checkOverlaps returns an error if a branch of a transaction could change a key twice.
func checkOverlaps(ops []*pb.RequestOp) error {
	isTxn := func(op *pb.RequestOp) bool { return op.GetRequestTxn() != nil }
	if len(ops) <= smallTxn && !slices.ContainsFunc(ops, isTxn) {
		return checkSmall(ops)
	}
	return new(changes).add(ops, 0)
}

// checkSmall is checkOverlaps for a short list without nested transactions. It compares all pairs, and
// allocates nothing.
func checkSmall(ops []*pb.RequestOp) error {
	for i, op := range ops {
		put, ok := op.Request.(*pb.RequestOp_RequestPut)
		if !ok {
			continue
		}
		key := put.RequestPut.GetKey()
		for j, other := range ops {
			switch o := other.Request.(type) {
			case *pb.RequestOp_RequestPut:
				if j < i && bytes.Equal(key, o.RequestPut.GetKey()) {
					return rpctypes.ErrGRPCDuplicateKey
				}
			case *pb.RequestOp_RequestDeleteRange:
				s := spanOf(o.RequestDeleteRange, 0)
				if bytes.Compare(s.start, key) <= 0 && s.reaches(key) {
					return rpctypes.ErrGRPCDuplicateKey
				}
			}
		}
	}
	return nil
}

// add appends the puts and deletes in ops with the given owner, and fails if they conflict with each other. It takes O(n log n)
// time for each level of nesting. All levels share the memory of c.
func (c *changes) add(ops []*pb.RequestOp, owner int32) error {
	numPuts := len(c.puts)
	numDels := len(c.dels)
	for i, op := range ops {
		switch u := op.Request.(type) {
		case *pb.RequestOp_RequestPut:
			c.puts = append(c.puts, putKey{u.RequestPut.GetKey(), int32(i)})
		case *pb.RequestOp_RequestDeleteRange:
			c.dels = append(c.dels, spanOf(u.RequestDeleteRange, int32(i)))
		case *pb.RequestOp_RequestTxn:
			for _, branch := range [2][]*pb.RequestOp{u.RequestTxn.GetSuccess(), u.RequestTxn.GetFailure()} {
				if err := c.add(branch, int32(i)); err != nil {
					return err
				}
			}
		}
	}
	added := changes{puts: c.puts[numPuts:], dels: c.dels[numDels:]}
	if err := added.check(); err != nil {
		return err
	}
	c.puts = c.puts[:numPuts+len(added.puts)]
	for i := range added.puts {
		added.puts[i].owner = owner
	}
	for i := range added.dels {
		added.dels[i].owner = owner
	}
	return nil
}

// check returns an error if one operation of a transaction puts a key that another operation puts or deletes. It also
// sorts c and removes duplicate puts.
func (c *changes) check() error {
	// A nested transaction counts as one operation here. The caller has already checked for conflicts inside it.
	slices.SortFunc(c.puts, func(a, b putKey) int { return bytes.Compare(a.key, b.key) })
	slices.SortFunc(c.dels, func(a, b span) int { return bytes.Compare(a.start, b.start) })

	// Sweep through the puts and the deleted ranges in key order. Of the ranges seen so far, track the one that ends
	// last (farthest). A put cannot conflict with a range from the same operation. So also track the range that ends
	// last among all other operations (runnerUp).
	var farthest, runnerUp *span
	dels := c.dels
	puts := c.puts[:0]
	for _, put := range c.puts {
		if n := len(puts); n > 0 && bytes.Equal(puts[n-1].key, put.key) {
			if puts[n-1].owner != put.owner {
				return rpctypes.ErrGRPCDuplicateKey
			}
			continue
		}
		puts = append(puts, put)
		for ; len(dels) > 0 && bytes.Compare(dels[0].start, put.key) <= 0; dels = dels[1:] {
			d := &dels[0]
			switch {
			case farthest == nil || d.endsAfter(farthest):
				if farthest != nil && farthest.owner != d.owner {
					runnerUp = farthest
				}
				farthest = d
			case d.owner != farthest.owner && (runnerUp == nil || d.endsAfter(runnerUp)):
				runnerUp = d
			}
		}
		// Check whether another operation deletes put.key. All ranges seen so far start at or before this key, so only
		// the range that reaches farthest needs a test.
		other := farthest
		if farthest != nil && farthest.owner == put.owner {
			other = runnerUp
		}
		if other != nil && other.reaches(put.key) {
			return rpctypes.ErrGRPCDuplicateKey
		}
	}
	c.puts = puts
	return nil
}
