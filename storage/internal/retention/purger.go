package retention

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/history"
	"github.com/pebbledash/pebbledash/storage/internal/datadir"
	"github.com/pebbledash/pebbledash/storage/internal/link"
	"github.com/pebbledash/pebbledash/storage/internal/logstore"
	"github.com/pebbledash/pebbledash/storage/internal/node"
	"github.com/pebbledash/pebbledash/storage/internal/records"
	"github.com/pebbledash/pebbledash/storage/internal/replica"
	"github.com/pebbledash/pebbledash/storage/internal/statedb"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/raftlog"
)

const (
	// A failed purge is tried again after minPurgeRetryDelay. The delay doubles up to maxPurgeRetryDelay.
	minPurgeRetryDelay = time.Minute
	maxPurgeRetryDelay = time.Hour
	// maxDefragmentWait is how long Defragment waits for the rewrite of the state. etcdctl gives up after 5 seconds.
	maxDefragmentWait = 2 * time.Second
)

// PurgerConfig connects a [Purger] to the paths of reads and writes.
type PurgerConfig struct {
	// ReadIndex waits until this member has applied all acknowledged writes.
	ReadIndex func(context.Context) (int64, error)
	// WriteRecords changes a table, provided that it has the given version.
	WriteRecords func(ctx context.Context, table string, version int64, writes []mvcc.RecordWrite) (int64, error)
	// Do runs a write.
	Do func(context.Context, evaluate.Op, evaluate.TableVersion) (evaluate.Result, error)
	// AwaitScrub waits until the state lacks the versions that a compaction at rev has freed.
	AwaitScrub func(ctx context.Context, rev int64) error
}

// A Purger erases old values from this member's files. Each of its steps can be repeated after a crash.
type Purger struct {
	env      *node.Env
	dir      *datadir.Dir
	state    *statedb.State
	replicas *replica.Set
	records  *records.Cache
	network  *link.Network
	history  *History
	logs     *logstore.Logs
	seq      *link.Sequencer
	cfg      PurgerConfig

	finished atomic.Int64
	// historyErased, stateErased and logsErased are the purges up to which each step has succeeded. A retry skips such a
	// step, because it is costly. Only the loop uses them.
	historyErased, stateErased, logsErased int64
	// failure is the last attempt's failure, or nil while an attempt runs.
	failure atomic.Pointer[purgeFailure]

	// rewriteMu is held while the state is rewritten, and guards rewrittenRev. It is taken before any other lock.
	rewriteMu sync.Mutex
	// rewrittenRev is the compacted revision at the last rewrite for Defragment.
	rewrittenRev int64
}

// NewPurger returns a Purger of the history, of its state, and of the logs. The caller must run [Purger.Loop].
func NewPurger(kh *History, logs *logstore.Logs, seq *link.Sequencer, cfg PurgerConfig) *Purger {
	return &Purger{
		env: kh.env, dir: kh.dir, state: kh.state, replicas: kh.replicas, records: kh.records, network: kh.network,
		history: kh, logs: logs, seq: seq, cfg: cfg,
	}
}

type purgeFailure struct {
	number int64
	err    error
}

func (p *Purger) progress() PurgeProgress {
	progress := PurgeProgress{Finished: p.finished.Load()}
	// A newer purge gets an attempt of its own.
	version, _, _ := p.records.Get(purgesTable)
	if f := p.failure.Load(); f != nil && f.number >= version {
		progress.Problem = f.err.Error()
	}
	return progress
}

// check is like progress, but reports the obstacles to a new purge.
func (p *Purger) check(ctx context.Context) PurgeProgress {
	progress := PurgeProgress{Finished: p.finished.Load(), IsChecked: true}
	if err := p.env.WithDatabases(ctx, func(context.Context) error { return p.checkSteps() }); err != nil {
		progress.Problem = err.Error()
	}
	return progress
}

// checkSteps runs the check with which each step of finish begins. It erases nothing.
func (p *Purger) checkSteps() error {
	if err := p.state.TryFlush(); err != nil {
		return err
	}
	_, historyErr := p.historyToErase()
	copies, copiesErr := p.dir.Copies()
	for _, c := range copies {
		copiesErr = cmp.Or(copiesErr, c.CheckDeletable())
	}
	return errors.Join(historyErr, p.checkRoomForRewrite(), copiesErr)
}

// ServeProgress returns this member's encoded [PurgeProgress]. Any payload asks for a check.
func (p *Purger) ServeProgress(ctx context.Context, payload []byte) ([]byte, error) {
	return json.Marshal(p.ownProgress(ctx, len(payload) > 0))
}

func (p *Purger) ownProgress(ctx context.Context, isCheck bool) PurgeProgress {
	if isCheck {
		return p.check(ctx)
	}
	return p.progress()
}

// Loop carries out the purges in purgesTable that this member has not finished.
func (p *Purger) Loop(ctx context.Context) {
	p.finished.Store(p.dir.Purged(""))
	p.historyErased = max(p.dir.Purged(datadir.HistoryName), p.finished.Load())
	p.history.erasedPurge.Store(p.historyErased)
	for delay := minPurgeRetryDelay; ctx.Err() == nil; {
		changed := p.records.Changed()
		p.failure.Store(nil)
		version, rows, err := p.records.Get(purgesTable)
		if err == nil && version > p.finished.Load() {
			err = p.finish(ctx, version, rows)
		}
		if err != nil && ctx.Err() == nil {
			p.failure.Store(&purgeFailure{version, err})
			p.env.Logger.Error("cannot erase purged values from this member's files", "retry_in", delay, "error", err)
			_ = p.env.Await(ctx, changed, delay)
			delay = min(2*delay, maxPurgeRetryDelay)
			continue
		}
		delay = minPurgeRetryDelay
		select {
		case <-changed:
		case <-ctx.Done():
		}
	}
}

// finish carries out all unfinished purges in the given version of purgesTable.
func (p *Purger) finish(ctx context.Context, version int64, rows map[string][]byte) error {
	all, err := decodePurges(rows)
	if err != nil {
		return err
	}
	pending := all.after(p.historyErased)
	for _, one := range all.after(p.finished.Load()) {
		// The compaction takes effect only when all groups have caught up. Until then no scrub is pending.
		for slices.ContainsFunc(p.replicas.All, func(r *replica.Replica) bool { return r.Store.Compacted() < one.Revision }) {
			p.env.Sleep(ctx, p.env.TickInterval)
			if ctx.Err() != nil {
				return ctx.Err()
			}
		}
		// After the scrub, the old versions are rows only in the history.
		if err := p.cfg.AwaitScrub(ctx, one.Revision); err != nil {
			return err
		}
	}
	p.env.Logger.Info("erasing purged values from this member's files", "purge", version)
	// Make the scrub durable, so that a crash cannot bring the versions back.
	if err := p.state.TryFlush(); err != nil {
		return err
	}
	step := func(erased *int64, erase func(context.Context) error) (err error) {
		if *erased < version {
			err = erase(ctx)
		}
		if err == nil {
			*erased = version
		}
		return err
	}
	err = errors.Join(
		step(&p.historyErased, func(ctx context.Context) error { return p.eraseInHistory(ctx, version, pending) }),
		step(&p.stateErased, p.eraseInState), step(&p.logsErased, p.EraseInLogs))
	if err != nil {
		return err
	}
	if err := p.EraseCopies(version); err != nil {
		p.env.Logger.Warn("erased purged values from this member's own files, but not from those that are set aside", "purge", version)
		return fmt.Errorf("%w, and purge again", err)
	}
	if err := p.writeNumber("", version); err != nil {
		return err
	}
	p.finished.Store(version)
	p.env.Logger.Info("erased purged values from this member's files", "purge", version)
	return nil
}

// EraseCopies deletes the old files that may hold purged values. It fails for those that only a person may delete.
func (p *Purger) EraseCopies(version int64) error {
	copies, err := p.dir.Copies()
	for _, c := range copies {
		if err == nil && (c.Expires.IsZero() || c.Purged < version) {
			err = p.dir.Delete(c)
		}
	}
	return err
}

// writeNumber writes the file PURGED, which holds PurgeProgress.Finished in decimal. If it is missing or incomplete, the
// member repeats some purges. The history has such a file too, because a late repetition would erase versions that were
// current at the purge.
func (p *Purger) writeNumber(sub string, n int64) error {
	err := p.dir.WriteFile(p.dir.FS().PathJoin(sub, datadir.PurgedName), strconv.AppendInt(nil, n, 10), true)
	return errors.Join(err, engine.SyncDir(p.dir.FS(), p.dir.Path(sub)))
}

// historyToErase returns nil, and no error, if the history is turned off.
func (p *Purger) historyToErase() (*history.Store, error) {
	store := p.history.usableStore()
	if store == nil && p.history.cfg.Retention != nil {
		return nil, errors.New("the member's history has failed; see its log, and restart it")
	}
	return store, nil
}

func (p *Purger) eraseInHistory(ctx context.Context, version int64, pending purgeList) error {
	if err := p.dir.FS().RemoveAll(p.dir.HistoryDir() + history.DamagedSuffix); err != nil {
		return err
	}
	if err := p.history.removeDamagedAuditLog(); err != nil {
		return err
	}
	store, err := p.historyToErase()
	if store == nil {
		return err
	}
	if err := store.Purge(ctx, pending.covers); err != nil {
		return err
	}
	p.history.erasedPurge.Store(version)
	return p.writeNumber(datadir.HistoryName, version)
}

func (p *Purger) eraseInState(ctx context.Context) error {
	p.rewriteMu.Lock()
	err := p.rewriteStateLocked(ctx)
	p.rewriteMu.Unlock()
	if err != nil {
		return err
	}
	if err := p.state.DB().AwaitDeletions(ctx); err != nil {
		return err
	}
	// A running backup has hard links to the old files.
	dir := p.dir.CheckpointsDir()
	names, err := p.dir.FS().List(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	for _, name := range names {
		for ctx.Err() == nil && p.dir.Exists(p.dir.FS().PathJoin(dir, name)) {
			p.env.Sleep(ctx, p.env.ElectionTimeout())
		}
	}
	return cmp.Or(err, ctx.Err())
}

func (p *Purger) rewriteStateLocked(ctx context.Context) error {
	if err := p.checkRoomForRewrite(); err != nil {
		return err
	}
	return p.state.DB().Rewrite(ctx)
}

func (p *Purger) checkRoomForRewrite() error {
	needed := p.state.DB().Metrics().DiskSpaceUsage()
	needed += needed/2 + datadir.MinFreeBytes // Writes go on meanwhile.
	if left, _, known, err := engine.SpaceLeft(p.dir.FS(), p.dir.StateDir()); err == nil && known && left < needed {
		return fmt.Errorf("rewriting the member's data needs %d MiB of free disk space, but only %d MiB are free", needed>>20, left>>20)
	}
	return nil
}

// EraseInLogs drops all applied entries, including those that are normally kept for members that are down.
func (p *Purger) EraseInLogs(ctx context.Context) error {
	files := p.logs.Files()
	mustDrop := map[*replica.Replica]uint64{}
	for pause := p.env.ElectionTimeout(); ctx.Err() == nil; pause = p.env.TickInterval {
		if err := p.state.Flush(); err != nil {
			return err
		}
		durable := map[*replica.Replica]uint64{}
		for _, r := range p.replicas.All {
			applied, err := r.Store.DurableApplied()
			if err != nil {
				return err
			}
			durable[r] = applied.Index
			mustDrop[r] = cmp.Or(mustDrop[r], applied.Index)
		}
		p.env.Sleep(ctx, pause) // Let the running members fetch these entries, so that they need no snapshot.
		isDropped := true
		for r, index := range durable {
			if err := r.Log.Truncate(min(index, r.Laggards.MaxTruncateIndex())); err != nil {
				return err
			}
			// Ask the files, which a concurrent truncation or a snapshot reaches last.
			stored, _, err := files.Load(r.GroupID, func(raftlog.Position, int) error { return nil })
			isDropped = isDropped && err == nil && stored.Truncated.Index >= mustDrop[r]
		}
		if isDropped {
			if err := files.Erase(); !errors.Is(err, raftlog.ErrBusy) {
				return err
			}
		}
		p.env.Sleep(ctx, p.env.ElectionTimeout())
	}
	return ctx.Err()
}

// Defragment rewrites the state, so that its files and later full backups lack the versions that the compaction at
// revision rev has freed. A long rewrite continues in the background.
//
// REQUIRES: these versions are scrubbed.
func (p *Purger) Defragment(ctx context.Context, rev int64) {
	done := make(chan struct{})
	p.env.Run(func(ctx context.Context) {
		defer close(done)
		p.rewriteMu.Lock()
		defer p.rewriteMu.Unlock()
		if rev <= p.rewrittenRev || ctx.Err() != nil {
			return
		}
		if err := p.rewriteStateLocked(ctx); err == nil {
			p.rewrittenRev = rev
			p.env.Logger.Info("rewrote the state without the compacted versions", "compacted_revision", rev)
		} else if ctx.Err() == nil {
			p.env.Logger.Warn("cannot rewrite the state; its files may still hold compacted versions", "error", err)
		}
	})
	_ = p.env.Await(ctx, done, maxDefragmentWait)
}
