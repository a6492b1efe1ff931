package evaluate

import (
	"context"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// Reader reads keys at a given revision. *mvcc.Store and *keyspace.Space implement it.
//
// The caller must make sure that all changes up to that revision have been applied. The caller must not modify the
// KeyValues that a Reader or its cursors return.
type Reader interface {
	// Get returns the key at revision rev, or nil if it does not exist.
	Get(key []byte, rev int64) (*mvccpb.KeyValue, error)
	Scan(ctx context.Context, span mvcc.Span, rev int64) (mvcc.Cursor, error)
	// CachedCount returns the cached number of keys in span. With the cache, a paginated list counts its keys only
	// once.
	CachedCount(span mvcc.Span, rev int64) (int64, bool)
	// SetCachedCount caches n as the number of keys in span at revision rev.
	SetCachedCount(span mvcc.Span, rev, n int64)
	Compacted() int64
}

// State is the applied state on which evaluation is based.
type State interface {
	Reader
	// Revision returns the greatest applied revision.
	Revision() int64
	// Head, Latest and ScanLatest read the newest applied state.
	Head(key []byte) (mvcc.Head, bool, error)
	Latest(key []byte) (*mvccpb.KeyValue, error)
	ScanLatest(ctx context.Context, span mvcc.Span) (*mvcc.Scanner, error)
	// AttachedKeys returns the keys of a lease, in order. A non-zero limit caps their number.
	AttachedKeys(ctx context.Context, id int64, limit int) ([][]byte, error)
	// StoresOf returns the stores that hold the keys of a span, in key order.
	StoresOf(span mvcc.Span) []mvcc.Segment
}

// Space is the applied state of all groups, together with the mapping of keys to groups.
type Space interface {
	State
	Router
}

// Leases is the applied state of the leases.
type Leases interface {
	Exists(id int64) bool
	// Joined reports whether core has recorded that group g uses the lease. Groups other than core must join a lease
	// before they attach keys to it.
	Joined(id int64, g mvcc.GroupID) bool
	// Groups returns the groups, other than core, that might have keys attached to the lease.
	Groups(id int64) []mvcc.GroupID
}
