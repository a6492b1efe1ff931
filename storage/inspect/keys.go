package inspect

import (
	"context"
	"errors"
	"fmt"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/pebbledash/pebbledash/storage/history"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// Keys calls fn for every key in span, in order. A revision of 0 means the latest applied one.
func (d *Dir) Keys(ctx context.Context, span mvcc.Span, revision int64, keysOnly bool, fn func(*mvccpb.KeyValue) error) error {
	return d.guard(func() error {
		space, err := d.space()
		if err != nil {
			return err
		}
		switch head, compacted := space.Revision(), space.Compacted(); {
		case revision == 0:
			revision = mvcc.Latest
		case revision < 0 || revision > head:
			return fmt.Errorf("revision %d does not exist: the data directory is at revision %d", revision, head)
		case revision < compacted:
			return fmt.Errorf("revision %d has been compacted; revisions %d to %d can be read", revision, compacted, head)
		}
		cur, err := space.Scan(ctx, span, revision)
		if err != nil {
			return err
		}
		for cur.Next() {
			kv, err := cur.KV(keysOnly)
			if err == nil {
				err = fn(kv)
			}
			if err != nil {
				return errors.Join(err, cur.Close())
			}
		}
		return errors.Join(cur.Err(), cur.Close())
	})
}

// History calls fn for every stored version of a key, including compacted versions, oldest first. Each Version is valid
// only until fn returns.
func (d *Dir) History(ctx context.Context, key []byte, fn func(*mvcc.Version) error) error {
	if d.historyErr != nil {
		return fmt.Errorf("the history cannot be read: %w", d.historyErr)
	}
	// The versions must be sorted, but might not all fit in memory. So scan them repeatedly. Each pass collects the
	// oldest versions that fn has not seen yet.
	for after := (mvcc.Revision{}); ; {
		w := versionWindow{after: after, limit: d.historyBytes}
		if err := d.eachVersion(ctx, key, w.add); err != nil {
			return err
		}
		for _, v := range w.sorted() {
			if err := fn(v); err != nil {
				return err
			}
			after = v.Rev
		}
		if !w.isCut {
			return nil
		}
	}
}

// eachVersion calls fn for every stored version of a key, in no order. A version may be passed twice.
func (d *Dir) eachVersion(ctx context.Context, key []byte, fn func(*mvcc.Version) error) error {
	err := d.guard(func() error {
		space, err := d.space()
		if err != nil {
			return err
		}
		return space.Store(space.Of(key)).History(ctx, key, fn)
	})
	if err != nil || d.history == nil {
		return err
	}
	return d.history.Read(ctx, mvcc.SpanOf(key, nil), time.Time{}, history.MaxTime, fn)
}
