package compaction

import (
	"context"

	"github.com/pebbledash/pebbledash/storage/internal/node"
	"github.com/pebbledash/pebbledash/storage/internal/replica"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// tombstonePauseFactor is the pause after a batch of tombstones, as a multiple of the batch's duration. The pauses
// leave time for requests.
const tombstonePauseFactor = 2

// TombstoneWriter writes the tombstones of bulk deletes in the background (storage/mvcc/bulk.go).
type TombstoneWriter struct {
	*node.Env
	Replicas *replica.Set

	// Due wakes the loop. It must have a buffer of one.
	Due chan struct{}
}

// Loop writes the outstanding tombstones of bulk deletes. Ordinary reads and writes do not wait for these tombstones,
// but compactions, snapshots, backups and reads of a key's past versions do.
func (tw *TombstoneWriter) Loop(ctx context.Context) {
	for {
		for more := true; more; {
			more = false
			for _, r := range tw.Replicas.All {
				began := tw.Clock.Now()
				pending, err := r.Store.WriteTombstones(ctx, mvcc.TombstoneBatchSize)
				if err = tw.Replicas.LogMismatch(r, err); ctx.Err() != nil {
					return
				}
				if err != nil {
					tw.Fail(err)
					return
				}
				if pending {
					more = true
					tw.Sleep(ctx, tombstonePauseFactor*tw.Clock.Since(began))
				}
			}
		}
		select {
		case <-ctx.Done():
			return
		case <-tw.Due:
		}
	}
}

// Wake tells the background goroutine that there may be tombstones to write.
func (tw *TombstoneWriter) Wake() {
	select {
	case tw.Due <- struct{}{}:
	default:
	}
}
