package statedb

import (
	"errors"
	"fmt"
	"io/fs"
	"sync/atomic"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/internal/datadir"
	"github.com/pebbledash/pebbledash/storage/internal/node"
	"github.com/pebbledash/pebbledash/storage/internal/peerapi"
)

// Config configures a [State].
type Config struct {
	// CacheBytes bounds the block cache.
	CacheBytes int64
	// MemTableBytes bounds the memtable.
	MemTableBytes uint64
}

// State is the database to which the raft logs are applied.
type State struct {
	env *node.Env
	dir *datadir.Dir
	cfg Config

	db    *engine.DB
	cache *engine.Cache
	// flushed is signalled after each flush.
	flushed chan struct{}
	// flushHook is set by OnFlush.
	flushHook atomic.Pointer[func()]
	lists     listMeter
	stalls    engine.Stalls
}

// Open opens or creates the database. The caller must close the result.
func Open(env *node.Env, dir *datadir.Dir, cfg Config) (*State, error) {
	st := &State{env: env, dir: dir, cfg: cfg, flushed: make(chan struct{}, 1)}
	// Pebble counts its memtables against the cache's capacity. So make room for two memtables, plus at least
	// CacheBytes/2 for cached blocks.
	st.cache = engine.NewCache(max(cfg.CacheBytes, cfg.CacheBytes/2+2*int64(cfg.MemTableBytes)))
	defer st.cache.Unref()
	var err error
	st.db, err = engine.Open(engine.Config{
		Dir: dir.StateDir(), FS: dir.FS(), Disk: env.DataDisk,
		Cache: st.cache, MemTableBytes: cfg.MemTableBytes, HoldFiles: true,
		Logger: env.Logger, Fatal: env.Fail, Stalls: &st.stalls, Clock: env.Clock,
		OnFlush: st.onFlush,
	})
	if err != nil {
		return nil, err
	}
	return st, nil
}

// OnFlush sets a function that is called after each flush. It must not block.
func (st *State) OnFlush(f func()) { st.flushHook.Store(&f) }

func (st *State) onFlush() {
	if f := st.flushHook.Load(); f != nil {
		(*f)()
	}
	select {
	case st.flushed <- struct{}{}:
	default:
	}
}

// Close closes the database, without a flush.
func (st *State) Close() error { return st.db.Close() }

// DB returns the database.
func (st *State) DB() *engine.DB { return st.db }

// Flushed returns a channel that receives a value after one or more flushes. It is for one receiver.
func (st *State) Flushed() <-chan struct{} { return st.flushed }

// Stalls returns the counts of stalled writes.
func (st *State) Stalls() *engine.Stalls { return &st.stalls }

// ErrUnwritable means that a request needs to write to the member's disk, and the disk cannot take that.
var ErrUnwritable = errors.New("pebbledash: the member's disk is full, read-only, or has lost the data directory " +
	"(see the member's log); \"etcdctl snapshot save\" needs no writes, but fails if a deleted file was not held open")

// TryFlush is like [State.Flush], but returns ErrUnwritable if the flush would fail, and so stop the member. Use it for
// every flush that a client asks for.
func (st *State) TryFlush() error {
	if st.env.Err() != nil {
		return st.Flush() // It writes nothing.
	}
	if err := st.db.CheckWritable(); err != nil {
		st.env.Logger.Warn("cannot flush the database for a request; the member keeps serving", "error", err)
		return ErrUnwritable
	}
	return st.Flush()
}

// FailIfCorrupt stops the member if a reader has found damage, and returns err. Deleted files do not count, because the
// running member may then have the last copy of the data.
func (st *State) FailIfCorrupt(err error) error {
	if !engine.IsDamage(err) || errors.Is(err, fs.ErrNotExist) || st.db.CheckInPlace() != nil {
		return err
	}
	return st.env.FailIfDamaged(err)
}

// Flush makes the state durable, so that the next start has little to replay. It gives up if the member fails.
func (st *State) Flush() error {
	switch err := st.env.Err(); {
	case errors.Is(err, peerapi.ErrRemoved):
		return nil // A removed member never restarts, so it needs no flush.
	case err != nil:
		return err
	}
	flushed, err := st.db.AsyncFlush()
	if err != nil {
		return fmt.Errorf("member: cannot flush the database to disk: %w", err)
	}
	select {
	case <-flushed:
		return nil
	case <-st.env.Failed():
	}
	return st.env.Err()
}
