package member

import (
	"context"
	"errors"
	"fmt"

	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// tombstonePauseFactor is the pause after a batch of tombstones, as a multiple of the batch's duration. The pauses
// leave time for requests.
const tombstonePauseFactor = 2

// tombstoneWriter writes the tombstones of bulk deletes in the background (storage/mvcc/bulk.go).
type tombstoneWriter struct {
	*env
	backend *backend

	due chan struct{}
}

// loop writes the outstanding tombstones of bulk deletes. Ordinary reads and writes do not wait for these tombstones,
// but compactions, snapshots, backups and reads of a key's past versions do.
func (tw *tombstoneWriter) loop(ctx context.Context) {
	for {
		for more := true; more; {
			more = false
			for _, r := range tw.backend.replicas {
				began := tw.cfg.Clock.Now()
				pending, err := r.store.WriteTombstones(ctx, mvcc.TombstoneBatchSize)
				if err = tw.backend.logMismatch(r, err); ctx.Err() != nil {
					return
				}
				if err != nil {
					tw.fail(err)
					return
				}
				if pending {
					more = true
					tw.sleep(ctx, tombstonePauseFactor*tw.cfg.Clock.Since(began))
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

// logMismatch logs and swallows mvcc.ErrBulkDiffers, which means that this member's keys differ from the sequencer's.
// It returns any other error unchanged.
func (be *backend) logMismatch(r *replica, err error) error {
	if !errors.Is(err, mvcc.ErrBulkDiffers) {
		return err
	}
	be.cfg.Logger.Error("a bulk delete removed an unexpected set of keys, so this member's data might differ from "+
		"that of other members; compare their hashes (etcdctl endpoint hashkv --cluster)",
		"group", r.name, "error", err)
	return nil
}

// finishDeletes writes the outstanding tombstones of every bulk delete at or below revision rev, in all groups.
func (be *backend) finishDeletes(ctx context.Context, rev int64) error {
	for _, r := range be.replicas {
		for {
			err := r.store.FinishDeletes(ctx, rev)
			if err == nil {
				break
			}
			if err = be.logMismatch(r, err); err != nil {
				return fmt.Errorf("member: cannot write the tombstones of a bulk delete in group %q: %w", r.name, err)
			}
		}
	}
	return nil
}

// wake tells the background goroutine that there may be tombstones to write.
func (tw *tombstoneWriter) wake() {
	select {
	case tw.due <- struct{}{}:
	default:
	}
}
