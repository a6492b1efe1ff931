package member

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"

	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/internal/compaction"
	"github.com/pebbledash/pebbledash/storage/internal/link"
	"github.com/pebbledash/pebbledash/storage/internal/node"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/revline"
)

// revisionRaise keeps a cluster that has lost writes from giving their revisions again. See "After a loss of writes" in
// docs/protocol.md.
type revisionRaise struct {
	env          *node.Env
	dir          *DataDir
	line         *revline.Line
	seq          *link.Sequencer
	compactions  *compaction.Queue
	restrictions *restrictions

	// isRequested is set if the directory asked for a raise at the start. floor is the revision that it names.
	isRequested bool
	floor       int64
	// isDone is set once this member knows that a sequencer has served since the request.
	isDone atomic.Bool

	// mu guards epoch. It is taken after the sequencer's lock, and is held while the member begins to serve as the sequencer.
	mu sync.Mutex
	// epoch is the epoch that waits for the raise, or 0.
	epoch uint64
}

func (r *revisionRaise) isPending() bool { return r.isRequested && !r.isDone.Load() }

// beginEpoch calls serve once the epoch may answer requests. It does not call it if the epoch ends before. It does not block.
func (r *revisionRaise) beginEpoch(epoch uint64, serve func()) {
	// During a migration the revisions are the source's.
	if !r.isPending() || r.restrictions.migrating.Load() {
		r.isDone.Store(true)
		serve()
		return
	}
	r.setEpoch(epoch)
	r.env.Run(func(ctx context.Context) {
		last := r.line.Current()
		revision := mvcc.RevisionAbove(max(r.floor, last), r.env.Clock.Now())
		_, err := r.seq.Local().Do(ctx, evaluate.RaiseTo(revision), evaluate.TableVersion{})

		r.mu.Lock()
		defer r.mu.Unlock()
		if r.epoch != epoch || ctx.Err() != nil {
			return // The next sequencer raises the revision.
		}
		if err == nil {
			r.env.Logger.Info("raised the revision above those of lost writes; clients must list again", "from", last, "revision", revision)
		} else if r.isPending() {
			r.env.Fail(fmt.Errorf("member: cannot raise the revision above those of lost writes: %w", err))
			return
		}
		r.isDone.Store(true)
		serve()
	})
}

// endEpoch keeps beginEpoch from calling serve for the epoch that has ended.
func (r *revisionRaise) endEpoch() { r.setEpoch(0) }

func (r *revisionRaise) setEpoch(epoch uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.epoch = epoch
}

// finish waits until this member refuses the revisions from before the raise, and drops the request.
//
// REQUIRES: this member has applied core's log up to a read point.
func (r *revisionRaise) finish(ctx context.Context) {
	if !r.isRequested {
		return
	}
	r.isDone.Store(true)
	if r.compactions.Wait(ctx, r.compactions.Decided()) != nil {
		return
	}
	if err := r.env.WithDatabases(ctx, func(context.Context) error { return r.dir.DropRaise() }); err != nil {
		r.env.Logger.Warn("cannot note that the revision was raised, so the next start may raise it again", "error", err)
	}
}
