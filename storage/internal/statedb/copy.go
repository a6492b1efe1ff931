package statedb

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
	// A state smaller than CacheBytes/minCopyDivisor is not worth copying.
	minCopyDivisor = 16
)

// WithCopy calls fn with a read-only copy of the current state. The copy has its own block cache, so scanning it does
// not evict blocks that clients need. If the state is small or cannot be copied, fn gets the live state.
//
// REQUIRES: the caller keeps the databases open with [node.Env.Hold].
func (st *State) WithCopy(fn func(*engine.DB) error) (err error) {
	if st.Replicas.Bytes() < st.CacheBytes/minCopyDivisor {
		return fn(st.DB)
	}
	db, remove, err := st.copyState()
	if err != nil {
		// Scan anyway. Copying can fail on a full disk, and that is when an operator needs the scan most.
		if !errors.Is(err, ErrUnwritable) { // A tight disk has its own health check.
			st.Logger.Warn("cannot make a temporary copy of the database; scanning the live database instead", "error", err)
		}
		defer st.Cache.LimitGrowth()()
		return fn(st.DB)
	}
	defer func() { err = errors.Join(err, db.Close(), remove()) }()
	return fn(db)
}

// WithCopiedStores is like [State.WithCopy], but calls fn with one store for each group.
//
// REQUIRES: the caller keeps the databases open with [node.Env.Hold].
func (st *State) WithCopiedStores(fn func([]*mvcc.Store) error) error {
	return st.WithCopy(func(db *engine.DB) error {
		stores := st.Replicas.Stores()
		for i := range stores {
			if db == st.DB {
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
func (st *State) copyState() (db *engine.DB, remove func() error, err error) {
	if !st.DB.HasAmpleRoom() {
		return nil, nil, ErrUnwritable
	}
	dir, err := st.Link()
	if dir == "" {
		return nil, nil, err
	}
	// If RemoveAll fails, the member deletes the files when it restarts.
	remove = func() error { return st.Dir.FS().RemoveAll(dir) }
	fatal := func(err error) {
		// The copy's files vanish if somebody deletes the data directory. That fails only the scan.
		if st.DB.CheckInPlace() == nil && st.Dir.Exists(dir) {
			st.Fail(err)
		}
	}
	if err == nil {
		db, err = engine.OpenReadOnly(engine.ReadConfig{Dir: dir, FS: st.Dir.FS(), CacheBytes: copyCacheBytes, Fatal: fatal})
	}
	if err != nil {
		return nil, nil, errors.Join(err, remove())
	}
	return db, remove, nil
}

// Link flushes the state, and creates a directory of hard links to its sstables. The directory may exist even if
// Link returns an error.
func (st *State) Link() (dir string, err error) {
	if err := st.TryFlush(); err != nil {
		return "", err
	}
	// Check whether the member was removed. In that case flushState has done nothing, although it returned nil.
	if err := st.Err(); err != nil {
		return "", err
	}
	dir = st.Dir.FS().PathJoin(st.Dir.CheckpointsDir(), fmt.Sprintf("%016x", rand.Uint64()))
	return dir, st.FailIfCorrupt(engine.Checkpoint(st.DB, dir))
}

// RemoveCheckpoints removes the checkpoints that an earlier process has left.
func (st *State) RemoveCheckpoints() error {
	if err := st.Dir.CheckRemoved(datadir.CheckpointsName, st.Dir.FS().RemoveAll(st.Dir.CheckpointsDir())); err != nil {
		return fmt.Errorf("member: cannot remove old checkpoints: %w", err)
	}
	return nil
}
