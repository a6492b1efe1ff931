package evaluate

import (
	"slices"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/pebbledash/pebbledash/storage/lease"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// An Op is a request, or one operation of a Txn. It must not be modified after submission, even once it is answered:
// the evaluator and the answers to later requests may share its byte slices.
type Op interface{ isOp() }

// Put writes one key.
type Put struct {
	Key, Value  []byte
	Lease       int64
	PrevKV      bool
	IgnoreValue bool
	IgnoreLease bool
}

// DeleteRange deletes keys; End is as in Range.
type DeleteRange struct {
	Key, End []byte
	PrevKV   bool
}

// Compact discards the key versions that are needed only for reads below Revision.
type Compact struct{ Revision int64 }

// LeaseGrant creates a lease of TTL seconds. ID must not be 0.
type LeaseGrant struct{ ID, TTL int64 }

// LeaseRevoke removes a lease and deletes its keys, all at one revision.
type LeaseRevoke struct{ ID int64 }

// LeaseCheckpoint records the remaining time of leases. Without a checkpoint, a new sequencer would give each lease its
// full TTL again.
type LeaseCheckpoint struct{ Remaining []lease.Remaining }

// Records is an Op that atomically sets or deletes rows in a table of records. A table's name must not contain 0x00.
type Records struct {
	Table string
	// Version is the table version that the writer has read. The request fails with ErrRecordsChanged if the table has
	// changed since. On success, the table's version is incremented.
	Version int64
	Writes  []mvcc.RecordWrite
}

func (*Range) isOp()           {}
func (*Put) isOp()             {}
func (*DeleteRange) isOp()     {}
func (*Txn) isOp()             {}
func (*Compact) isOp()         {}
func (*LeaseGrant) isOp()      {}
func (*LeaseRevoke) isOp()     {}
func (*LeaseCheckpoint) isOp() {}
func (*Records) isOp()         {}
func (*Import) isOp()          {}

// Result is the answer to an Op. Besides Revision, only the fields for the op's kind are set.
type Result struct {
	// Revision is the revision for the response header.
	Revision int64

	// KVs, More and Count are set for a Range. The KeyValues belong to the caller, but their bytes may be
	// shared and must not be changed.
	KVs   []*mvccpb.KeyValue
	More  bool
	Count int64

	// PrevKVs holds the previous versions if the op's PrevKV is set.
	PrevKVs []*mvccpb.KeyValue
	// Deleted counts the keys that a DeleteRange deleted.
	Deleted int64

	// Succeeded is set if a Txn ran its Success branch. Responses has a Result for each op of the
	// branch that ran.
	Succeeded bool
	Responses []Result

	// TTL is the TTL that a LeaseGrant granted, in seconds. It is at least Config.MinTTL.
	TTL int64
}

// Size estimates the size of an op's effects from the op alone. It does not count the keys that a DeleteRange matches.
func Size(op Op) int {
	const fixed = 32
	switch op := op.(type) {
	case *Put:
		return fixed + len(op.Key) + len(op.Value)
	case *DeleteRange:
		return fixed + len(op.Key)
	case *Txn:
		n := 0
		for _, o := range op.Success {
			n += Size(o)
		}
		for _, o := range op.Failure {
			n += Size(o)
		}
		return n
	case *Import:
		n := fixed * (1 + len(op.Grants) + len(op.Revokes) + len(op.Revisions))
		for i := range op.Revisions {
			for _, c := range op.Revisions[i].Changes {
				n += fixed + len(c.Key) + len(c.Value)
			}
		}
		return n
	case *Records:
		n := fixed
		for _, w := range op.Writes {
			n += len(w.Key) + len(w.Value)
		}
		return n
	default:
		return fixed
	}
}

// DeletesRanges reports whether a request may delete an unbounded number of keys.
func DeletesRanges(op Op) bool {
	switch op := op.(type) {
	case *DeleteRange:
		return len(op.End) > 0
	case *LeaseRevoke:
		return true
	case *Txn:
		return slices.ContainsFunc(op.Success, DeletesRanges) || slices.ContainsFunc(op.Failure, DeletesRanges)
	}
	return false
}
