package console

import (
	"context"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/pebbledash/pebbledash/gateway"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/member"
)

// Pages find keys only through this file and Config.History. Both check the range that they read.

// checkRange returns errForbidden unless the request's caller may read the keys from key to end.
func checkRange(ctx context.Context, key, end []byte) error {
	if by, ok := ctx.Value(callerKey{}).(gateway.Caller); !ok || !by.MayRead(key, end) {
		return errForbidden
	}
	return nil
}

// read answers a serializable read of this member.
func (c *console) read(ctx context.Context, key, end []byte, limit int64, keysOnly bool) (evaluate.Result, error) {
	if err := checkRange(ctx, key, end); err != nil {
		return evaluate.Result{}, err
	}
	op := &evaluate.Range{Key: key, End: end, Limit: limit, KeysOnly: keysOnly}
	return c.Source.Read(ctx, op, true, member.TableVersion{})
}

// eachChange calls fn for the changes of a range between two revisions.
func (c *console) eachChange(ctx context.Context, key, end []byte, from, to int64, fn func(*mvccpb.Event) error) error {
	if err := checkRange(ctx, key, end); err != nil {
		return err
	}
	return c.Source.Changes(ctx, key, end, from, to, fn)
}
