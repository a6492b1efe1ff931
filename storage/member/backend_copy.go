package member

import (
	"errors"
	"fmt"
	"math/rand/v2"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

const (
	// copyCacheBytes is enough for a walk, which needs a block once.
	copyCacheBytes = 4 << 20
	// smallShare is the part of the block cache that a walk may fill: a copy takes longer than to read
	// so little.
	smallShare = 16
)

// withCopy calls fn with a copy of the state that is to be read only, and that has everything applied
// before the call; or with the state itself, if that is small. It is for walks over everything: they
// would else fill the block cache with what nobody reads again, in the place of what others do.
// REQUIRES: the member is held.
func (be *backend) withCopy(fn func(*engine.DB) error) (err error) {
	if be.bytes() < be.cfg.CacheBytes/smallShare {
		return fn(be.state)
	}
	db, remove, err := be.copyState()
	if err != nil {
		// The disk may be full, and somebody may want to know by what.
		be.cfg.Logger.Warn("the state can't be copied, and is read through the block cache", "error", err)
		defer be.cache.Hold()()
		return fn(be.state)
	}
	defer func() { err = errors.Join(err, db.Close(), remove()) }()
	return fn(db)
}

// withCopiedStores is aside for who reads by the groups' stores.
// REQUIRES: the member is held.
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
		}
		return fn(stores)
	})
}

// copyState opens a copy of the state, whose files are hard links. After it is closed, remove removes
// them.
func (be *backend) copyState() (db *engine.DB, remove func() error, err error) {
	dir, err := be.linkState()
	if dir == "" {
		return nil, nil, err
	}
	// What can't be removed now is when the member starts again.
	remove = func() error { return be.cfg.FS.RemoveAll(dir) }
	if err == nil {
		db, err = engine.OpenReadOnly(engine.ReadConfig{Dir: dir, FS: be.cfg.FS, CacheBytes: copyCacheBytes, Fatal: be.fail})
	}
	if err != nil {
		return nil, nil, errors.Join(err, remove())
	}
	return db, remove, nil
}

// linkState makes a directory of hard links to the state's tables, with what was only in memory. It
// may be there after an error, too.
func (be *backend) linkState() (dir string, err error) {
	if err := be.flushState(); err != nil {
		return "", err
	}
	// What has failed meanwhile may not be flushed.
	if err := be.err(); err != nil {
		return "", err
	}
	dir = be.cfg.FS.PathJoin(be.dir.checkpointsDir(), fmt.Sprintf("%016x", rand.Uint64()))
	return dir, engine.Checkpoint(be.state, dir)
}

// removeCheckpoints removes what the process before has left.
func (be *backend) removeCheckpoints() error {
	if err := be.dir.removed(checkpointsName, be.cfg.FS.RemoveAll(be.dir.checkpointsDir())); err != nil {
		return fmt.Errorf("member: remove old checkpoints: %w", err)
	}
	return nil
}
