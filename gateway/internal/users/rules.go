package users

import (
	"context"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/pebbledash/pebbledash/storage/auth"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// A request needs:
//   - read permission for the keys that it returns or compares;
//   - write permission for the keys that it changes;
//   - write permission for all keys of a lease, if it attaches a key to that lease.

// A Rule is a permission check. It returns nil if the caller's request is permitted.
type Rule func(by Caller) error

// Authenticated is a Rule that permits every identified user.
func Authenticated(by Caller) error {
	if by.State.Enabled() && by.Identity.Revision == 0 {
		return auth.ErrUserEmpty
	}
	return nil
}

// Admin is a Rule that permits only administrators.
func Admin(by Caller) error { return by.State.CheckAdmin(by.Identity) }

// CheckRange checks that the caller may read the keys in [key, end). If end is empty, it checks a single key.
func (c Caller) CheckRange(key, end []byte) error { return c.State.CheckRange(c.Identity, key, end) }

// CheckRead is like CheckRange, but also checks the request's revision. To the caller, the revisions before its right are
// compacted: etcd's clients know that error, and read the current state instead.
func (c Caller) CheckRead(r *pb.RangeRequest) error {
	if err := c.CheckRange(r.GetKey(), r.GetRangeEnd()); err != nil {
		return err
	}
	if r.GetRevision() > 0 && r.Revision < c.ReadableSince(r.Key, r.RangeEnd) {
		return mvcc.ErrCompacted
	}
	return nil
}

// ReadableSince returns the oldest revision at which the caller may read [key, end), or 0 if there is no limit.
func (c Caller) ReadableSince(key, end []byte) int64 {
	if c.User() == "" {
		return 0
	}
	return c.State.ReadableSince(c.User(), key, end)
}

// MayRead reports whether CheckRange returns nil.
func (c Caller) MayRead(key, end []byte) bool { return c.CheckRange(key, end) == nil }

// Visible reports whether the caller may read key. If the caller has lost that permission during the request, Visible
// returns an error. The request then fails instead of silently omitting keys.
func (c Caller) Visible(key []byte) (bool, error) {
	if !c.MayRead(key, nil) {
		return false, nil
	}
	err := c.RecheckRange(key, nil)
	return err == nil, err
}

// RecheckRange checks that the caller is still allowed to read the keys in [key, end). See [Caller.Recheck].
func (c Caller) RecheckRange(key, end []byte) error {
	return c.Recheck(func(now Caller) error { return now.CheckRange(key, end) })
}

// CheckRequest checks a Put, a DeleteRange or a Txn. A transaction needs the permissions for both
// branches.
func (a *Authority) CheckRequest(ctx context.Context, by Caller, req any) error {
	if !by.State.Enabled() {
		return nil
	}
	c := requestCheck{caller: by}
	var err error
	switch r := req.(type) {
	case *pb.PutRequest:
		err = c.put(r)
	case *pb.DeleteRangeRequest:
		err = c.delete(r)
	default:
		err = c.txn(req.(*pb.TxnRequest))
	}
	if err != nil || len(c.leases) == 0 {
		return err
	}
	slices.Sort(c.leases)
	return a.CheckLease(ctx, by, slices.Compact(c.leases)...)
}

// requestCheck checks the permissions for a request's keys. It also collects the lease IDs of put operations.
type requestCheck struct {
	caller Caller
	leases []int64
}

func (c *requestCheck) put(r *pb.PutRequest) error {
	if err := c.caller.State.CheckPut(c.caller.Identity, r.Key); err != nil {
		return err
	}
	if r.Lease != 0 && Admin(c.caller) != nil {
		c.leases = append(c.leases, r.Lease)
	}
	if r.PrevKv {
		return c.caller.CheckRange(r.Key, nil)
	}
	return nil
}

func (c *requestCheck) delete(r *pb.DeleteRangeRequest) error {
	if err := c.caller.State.CheckDelete(c.caller.Identity, r.Key, r.RangeEnd); err != nil {
		return err
	}
	if r.PrevKv {
		return c.caller.CheckRange(r.Key, r.RangeEnd)
	}
	return nil
}

func (c *requestCheck) txn(r *pb.TxnRequest) error {
	for _, cmp := range r.GetCompare() {
		if err := c.caller.CheckRange(cmp.Key, cmp.RangeEnd); err != nil {
			return err
		}
	}
	for _, branch := range [2][]*pb.RequestOp{r.GetSuccess(), r.GetFailure()} {
		for _, op := range branch {
			if err := c.op(op); err != nil {
				return err
			}
		}
	}
	return nil
}

func (c *requestCheck) op(op *pb.RequestOp) error {
	switch u := op.GetRequest().(type) {
	case *pb.RequestOp_RequestRange:
		return c.caller.CheckRead(u.RequestRange)
	case *pb.RequestOp_RequestPut:
		return c.put(u.RequestPut)
	case *pb.RequestOp_RequestDeleteRange:
		return c.delete(u.RequestDeleteRange)
	case *pb.RequestOp_RequestTxn:
		return c.txn(u.RequestTxn)
	}
	return nil
}

// CheckLease checks that the caller may write every key that is currently attached to the leases. Write permission is
// needed because revoking a lease deletes its keys.
func (a *Authority) CheckLease(ctx context.Context, by Caller, ids ...int64) error {
	if Admin(by) == nil {
		return nil
	}
	if by.nonblocking {
		return errWouldBlock
	}
	if _, err := a.cfg.Store.ReadIndex(ctx); err != nil {
		return err
	}
	for _, id := range ids {
		if err := a.CheckRenewal(by, id); err != nil {
			return err
		}
	}
	return nil
}

// CheckRenewal is like CheckLease, but it reads the lease's keys from this member's applied state, which may
// be stale.
func (a *Authority) CheckRenewal(by Caller, id int64) error {
	if err := Authenticated(by); err != nil {
		return err
	}
	if Admin(by) == nil {
		return nil
	}
	keys, err := a.cfg.Store.LeaseKeys(id)
	for _, key := range keys {
		if err == nil {
			err = by.State.CheckPut(by.Identity, key)
		}
	}
	return err
}

// CheckLeaseList checks that the caller may read all keys of the leases.
func (a *Authority) CheckLeaseList(by Caller, ids []int64) error {
	if Admin(by) == nil {
		return nil
	}
	for _, id := range ids {
		keys, err := a.cfg.Store.LeaseKeys(id)
		if err == nil {
			err = by.CheckLeaseKeys(keys)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// CheckLeaseKeys checks that the caller may read these keys of a lease.
func (c Caller) CheckLeaseKeys(keys [][]byte) error {
	if Admin(c) == nil {
		return nil
	}
	for _, key := range keys {
		if err := c.CheckRange(key, nil); err != nil {
			return err
		}
	}
	return nil
}

// CheckStream identifies the caller of a streamed range, and checks that the caller may read the range.
func (a *Authority) CheckStream(ctx context.Context, r *pb.RangeRequest) (Caller, error) {
	by, err := a.Identify(ctx)
	// Fetch the cluster's latest users and roles now, because this member's copy may be stale and streamed data cannot
	// be taken back. Skip the fetch if this member has never seen any users or roles (version 0). RecheckStream covers
	// that case.
	if err == nil && by.State.Version() > 0 && !r.Serializable {
		by, err = a.IdentifyLatest(ctx)
	}
	if err == nil {
		err = by.CheckRead(r)
	}
	return by, err
}

// RecheckStream must be called before each message of a streamed range. It fails if the caller has lost its right, or if
// the right begins later than it seemed to. A lagging member might not have known of any users at first.
func (c Caller) RecheckStream(r *pb.RangeRequest) error {
	return c.Recheck(func(now Caller) error {
		if now.ReadableSince(r.Key, r.RangeEnd) > c.ReadableSince(r.Key, r.RangeEnd) {
			return auth.ErrAuthOldRevision
		}
		return now.CheckRange(r.Key, r.RangeEnd)
	})
}
