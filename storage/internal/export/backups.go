package export

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"sync"

	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/internal/datadir"
	"github.com/pebbledash/pebbledash/storage/internal/leasing"
	"github.com/pebbledash/pebbledash/storage/internal/link"
	"github.com/pebbledash/pebbledash/storage/internal/node"
	"github.com/pebbledash/pebbledash/storage/internal/records"
	"github.com/pebbledash/pebbledash/storage/internal/replica"
	"github.com/pebbledash/pebbledash/storage/internal/statedb"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// MaxCheckpoints bounds the number of open checkpoints, because they pin old sstables and so use up disk space.
const MaxCheckpoints = 2

// ErrTooManyBackups means that too many backups of this member are in progress.
var ErrTooManyBackups = fmt.Errorf("pebbledash: too many concurrent backups of this member (limit %d)", MaxCheckpoints)

// ErrIncompleteCopy means that a migration is replaying a snapshot, and has not yet reached a state that its source had.
var ErrIncompleteCopy = errors.New("pebbledash: cannot back up yet: this store is still copying a snapshot of its source")

// Config configures [Backups].
type Config struct {
	// ReadIndex waits until this member has applied all acknowledged writes.
	ReadIndex func(context.Context) (int64, error)
	// ClosedRevision returns a revision that this member can read without a quorum.
	ClosedRevision func(context.Context) (int64, error)
	// IsRemoved reports whether id is a former member.
	IsRemoved func(id uint64) bool
	// MigrationFloor returns the revision below which a running migration may lack changes, or 0. The databases are open
	// during the call.
	MigrationFloor func() (int64, error)
	// Sightings knows the times that a migration has seen.
	Sightings *records.Sightings
}

// Backups creates checkpoints, change sets and snapshot files of the running member.
type Backups struct {
	env      *node.Env
	dir      *datadir.Dir
	state    *statedb.State
	replicas *replica.Set
	leases   *leasing.Leases
	network  *link.Network
	cfg      Config

	mu sync.Mutex // guards the fields below; no other lock is taken while it is held
	// open is the number of checkpoints that have not been closed yet.
	open int
	// sums caches checksums by file name. Pebble does not reuse a name while the database is open.
	sums map[string][sha256.Size]byte
}

// NewBackups returns Backups of the given state.
func NewBackups(
	env *node.Env, dir *datadir.Dir, state *statedb.State, replicas *replica.Set, leases *leasing.Leases, network *link.Network, cfg Config,
) *Backups {
	return &Backups{
		env: env, dir: dir, state: state, replicas: replicas, leases: leases, network: network, cfg: cfg,
		sums: map[string][sha256.Size]byte{},
	}
}

// Checkpoint flushes the state and hard-links its sstables, for a backup. If this member can reach a quorum, the
// checkpoint includes every write acknowledged before the call.
func (bk *Backups) Checkpoint(ctx context.Context) (_ *Checkpoint, err error) {
	if !bk.env.Hold() {
		return nil, group.ErrStopped
	}
	defer bk.env.Release()
	if !bk.tryReserveCheckpoint() {
		return nil, ErrTooManyBackups
	}
	c := &Checkpoint{backups: bk, ClusterID: bk.env.ID.ClusterID, MemberID: bk.env.ID.MemberID, Name: bk.env.ID.Name, Routes: bk.env.ID.Routes}
	defer func() {
		if err != nil {
			_ = c.Close()
			if bk.env.StopCtx().Err() != nil {
				err = group.ErrStopped
			}
		}
	}()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(bk.env.StopCtx(), cancel)()
	for tries := 1; ; tries++ {
		date, err := bk.beginDating(ctx, tries == 1)
		if err != nil {
			return nil, err
		}
		leases := bk.leases.Cursor()
		// Choose the backup's revision. Later writes may also end up in the checkpoint, but a restore drops them.
		if c.Revision, c.Unconfirmed, err = bk.revision(ctx); err != nil {
			return nil, err
		}
		if _, err := bk.checkCopied(c.Revision); err != nil {
			return nil, err
		}
		if c.Time, c.Lag, err = bk.finishDating(ctx, date, c.Revision, c.Revision); err != nil {
			return nil, err
		}
		if c.Mark, err = bk.mark(ctx, c.Revision, leases); errors.Is(err, mvcc.ErrCompacted) {
			continue
		} else if err != nil {
			return nil, err
		}
		replaced := mvcc.IngestCount(bk.replicas.Stores())
		if err := bk.replicas.FinishDeletes(ctx, c.Revision); err != nil {
			return nil, err
		}
		if c.dir, err = bk.state.Link(); err != nil {
			return nil, err
		}
		// Read the compacted revision after linking the files, because a compaction may have run in the meantime.
		c.Compacted = bk.replicas.MaxCompacted()
		noBulkDeletes := bk.replicas.NoBulkDeleteAfter(c.Revision) && mvcc.IngestCount(bk.replicas.Stores()) == replaced
		if c.Compacted <= c.Revision && (noBulkDeletes || tries >= maxBulkTries) {
			return c, c.loadFiles()
		}
		// Try again: c.Revision has been compacted, or the checkpoint may hold an unfinished bulk delete.
		if err := c.remove(); err != nil {
			return nil, err
		}
	}
}

// checkCopied returns ErrIncompleteCopy if a running migration may lack changes at revision rev. Otherwise it returns the
// revision from which the migration has all changes.
//
// REQUIRES: this member has applied rev, and the caller keeps the databases open with [node.Env.Hold].
func (bk *Backups) checkCopied(rev int64) (floor int64, err error) {
	if floor, err = bk.cfg.MigrationFloor(); err == nil && rev < floor {
		err = ErrIncompleteCopy
	}
	return floor, err
}

// maxBulkTries limits the attempts to take a checkpoint that holds no unfinished bulk delete. We prefer such a
// checkpoint because older releases might delete too many keys when they restore an unfinished bulk delete. Once the
// limit is reached, the checkpoint is used anyway.
const maxBulkTries = 5

// revision chooses the revision of a backup, and waits until this member has applied it.
func (bk *Backups) revision(ctx context.Context) (rev int64, unconfirmed bool, err error) {
	rev, err = bk.confirmedRevision(ctx)
	if unconfirmed = errors.Is(err, group.ErrTimeout) || errors.Is(err, group.ErrNoLeader); unconfirmed {
		bk.env.Logger.Warn("cannot reach a quorum to confirm the newest revision; the backup may lack the latest writes", "error", err)
		rev, err = bk.cfg.ClosedRevision(ctx)
	}
	return rev, unconfirmed, err
}

func (bk *Backups) tryReserveCheckpoint() bool {
	bk.mu.Lock()
	defer bk.mu.Unlock()
	if bk.open >= MaxCheckpoints {
		return false
	}
	bk.open++
	return true
}

// Count returns the number of open checkpoints.
func (bk *Backups) Count() int {
	bk.mu.Lock()
	defer bk.mu.Unlock()
	return bk.open
}
