package console

import (
	"cmp"
	"context"
	"net/http"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/pebbledash/pebbledash/gateway"
	"github.com/pebbledash/pebbledash/gateway/historyclient"
	"github.com/pebbledash/pebbledash/gateway/historypb"
	"github.com/pebbledash/pebbledash/gateway/internal/service/historysvc"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// Pages must read keys through Config.History, Config.Find, or the functions in this file, because these check the
// caller's permissions. Only loadPrevious reads the store directly, for a key that has already passed the check.

// checkRange returns errForbidden if the user lacks permission to read the given key range.
func checkRange(ctx context.Context, key, end []byte) error {
	if by, ok := ctx.Value(callerKey{}).(gateway.Caller); !ok || !by.MayRead(key, end) || by.RecheckRange(key, end) != nil {
		return errForbidden
	}
	return nil
}

// readableSince returns the revision after which the user may see the changes of a key range.
func readableSince(ctx context.Context, key, end []byte) int64 {
	by, _ := ctx.Value(callerKey{}).(gateway.Caller)
	return by.ReadableSince(key, end)
}

// authors returns Config.Authors, for the changes that were made while the user had its right.
func (c *console) authors(ctx context.Context) historyclient.AuthorsFunc {
	by, _ := ctx.Value(callerKey{}).(gateway.Caller)
	return historysvc.AuthorsFor(by, c.Authors)
}

// get reads a key from this member's local state. It returns nil if the key does not exist.
func (c *console) get(ctx context.Context, key []byte) (*mvccpb.KeyValue, error) {
	if err := checkRange(ctx, key, nil); err != nil {
		return nil, err
	}
	res, err := c.Source.Read(ctx, &evaluate.Range{Key: key}, true, evaluate.TableVersion{})
	if err == nil {
		err = checkRange(ctx, key, nil) // Check again: the read may have waited, and permissions may have changed.
	}
	if err != nil || len(res.KVs) == 0 {
		return nil, err
	}
	return res.KVs[0], nil
}

// scan calls fn for each key of a range in this member's local state.
func (c *console) scan(ctx context.Context, key, end []byte, fn func(mvcc.Cursor) error) error {
	if err := checkRange(ctx, key, end); err != nil {
		return err
	}
	_, err := c.Source.Scan(ctx, key, end, true, fn)
	return cmp.Or(checkRange(ctx, key, end), err) // Check again: permissions may have changed during the scan.
}

// eachChange calls fn for each change that has a key in [key, end) and a revision in [from, to]. It returns
// mvcc.ErrCompacted if the period begins before the user's right.
func (c *console) eachChange(ctx context.Context, key, end []byte, from, to int64, fn func(*mvccpb.Event) error) error {
	if err := checkRange(ctx, key, end); err != nil {
		return err
	}
	if from <= readableSince(ctx, key, end) {
		return mvcc.ErrCompacted
	}
	return c.Source.Changes(ctx, key, end, from, to, fn)
}

// versionAt returns the version of a key at a time or revision, or nil if the key did not exist then.
func (c *console) versionAt(r *http.Request, key []byte, t *pageMoment) (found *historypb.Version, err error) {
	err = c.History(r.Context(), callerOf(r), &member.VersionsRequest{Key: key, From: t.moment, To: t.moment, SmallBatches: true}, t.pin,
		func(v *historypb.Version) error { found = v; return nil })
	return found, err
}
