package member

import (
	"errors"
	"fmt"
	"math/rand/v2"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/internal/datadir"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

const (
	// copyCacheBytes sizes the block cache for a copy of the state. A scan reads each block once, so a small cache is
	// enough.
	copyCacheBytes = 4 << 20
	// A state smaller than Config.CacheBytes/minCopyDivisor is not worth copying.
	minCopyDivisor = 16
)

// withCopy calls fn with a read-only copy of the current state. The copy has its own block cache, so scanning it does
// not evict blocks that clients need. If the state is small or cannot be copied, fn gets the live state.
//
// REQUIRES: the caller keeps the databases open with [env.hold].
func (be *backend) withCopy(fn func(*engine.DB) error) (err error) {
	if be.bytes() < be.cfg.CacheBytes/minCopyDivisor {
		return fn(be.state)
	}
	db, remove, err := be.copyState()
	if err != nil {
		// Scan anyway. Copying can fail on a full disk, and that is when an operator needs the scan most.
		be.cfg.Logger.Warn("cannot make a temporary copy of the database; scanning the live database instead", "error", err)
		defer be.cache.LimitGrowth()()
		return fn(be.state)
	}
	defer func() { err = errors.Join(err, db.Close(), remove()) }()
	return fn(db)
}

// withCopiedStores is like [backend.withCopy], but calls fn with one store for each group.
//
// REQUIRES: the caller keeps the databases open with [env.hold].
func (be *backend) withCopiedStores(fn func([]*mvcc.Store) error) error {
	return be.withCopy(func(db *engine.DB) error {
		stores := be.stores()
		for i := range stores {
			if db == be.state {
				break
			}
			var err error
			if stores[i], err = mvcc.Open(db, stores[i].Group()); err != nil {
				return fmt.Errorf("member: %w", err)
			}
			stores[i].DeferCompactions() // Core's last compaction may still be waiting for a lagging group.
		}
		return fn(stores)
	})
}

// copyState copies the state's files by hard-linking them, and opens the copy. The caller must close db and
// then call remove.
func (be *backend) copyState() (db *engine.DB, remove func() error, err error) {
	dir, err := be.linkState()
	if dir == "" {
		return nil, nil, err
	}
	// If RemoveAll fails, the member deletes the files when it restarts.
	remove = func() error { return be.cfg.FS.RemoveAll(dir) }
	if err == nil {
		db, err = engine.OpenReadOnly(engine.ReadConfig{Dir: dir, FS: be.cfg.FS, CacheBytes: copyCacheBytes, Fatal: be.fail})
	}
	if err != nil {
		return nil, nil, errors.Join(err, remove())
	}
	return db, remove, nil
}

// linkState flushes the state, and creates a directory of hard links to its sstables. The directory may exist even if
// linkState returns an error.
func (be *backend) linkState() (dir string, err error) {
	if err := be.flushState(); err != nil {
		return "", err
	}
	// Check whether the member was removed. In that case flushState has done nothing, although it returned nil.
	if err := be.err(); err != nil {
		return "", err
	}
	dir = be.cfg.FS.PathJoin(be.dir.CheckpointsDir(), fmt.Sprintf("%016x", rand.Uint64()))
	return dir, be.failIfDamaged(engine.Checkpoint(be.state, dir))
}

// removeCheckpoints removes the checkpoints that an earlier process has left.
func (be *backend) removeCheckpoints() error {
	if err := be.dir.CheckRemoved(datadir.CheckpointsName, be.cfg.FS.RemoveAll(be.dir.CheckpointsDir())); err != nil {
		return fmt.Errorf("member: cannot remove old checkpoints: %w", err)
	}
	return nil
}
