package member

import (
	"context"
	"errors"
	"fmt"

	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// tombstonesRest is for how many times as long as some tombstones took no others are written: all
// members write them at the same time, and nobody waits for them.
const tombstonesRest = 2

// tombstoneWriter writes the tombstones of bulk deletes in the background (storage/mvcc/bulk.go).
type tombstoneWriter struct {
	*env
	backend *backend

	due chan struct{}
}

// loop writes the tombstones of keys that were deleted in bulk (storage/mvcc, bulk.go).
// Nobody waits for them but compactions, snapshots and backups.
func (tw *tombstoneWriter) loop(ctx context.Context) {
	for {
		for more := true; more; {
			more = false
			for _, r := range tw.backend.replicas {
				began := tw.cfg.Clock.Now()
				some, err := r.store.WriteTombstones(ctx, mvcc.TombstonesAtOnce)
				if err = tw.backend.logMismatch(r, err); ctx.Err() != nil {
					return
				}
				if err != nil {
					tw.fail(err)
					return
				}
				if some {
					more = true
					tw.sleep(ctx, tombstonesRest*tw.cfg.Clock.Since(began))
				}
			}
		}
		select {
		case <-ctx.Done():
			return
		case <-tw.due:
		}
	}
}

// logMismatch logs an error that says that this member differs from others, and returns any
// other.
func (be *backend) logMismatch(r *replica, err error) error {
	if !errors.Is(err, mvcc.ErrBulkDiffers) {
		return err
	}
	be.cfg.Logger.Error("this member has deleted other keys than the one that has evaluated the request: compare the hashes of all members",
		"group", r.name, "error", err)
	return nil
}

// finishDeletes writes all tombstones up to revision rev that are missing.
func (be *backend) finishDeletes(ctx context.Context, rev int64) error {
	for _, r := range be.replicas {
		for {
			err := r.store.FinishDeletes(ctx, rev)
			if err == nil {
				break
			}
			if err = be.logMismatch(r, err); err != nil {
				return fmt.Errorf("member: tombstones of %s: %w", r.name, err)
			}
		}
	}
	return nil
}

// wake has tombstones written.
func (tw *tombstoneWriter) wake() {
	select {
	case tw.due <- struct{}{}:
	default:
	}
}
