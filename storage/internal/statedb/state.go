package statedb

import (
	"errors"
	"fmt"
	"io/fs"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/internal/datadir"
	"github.com/pebbledash/pebbledash/storage/internal/node"
	"github.com/pebbledash/pebbledash/storage/internal/peerapi"
	"github.com/pebbledash/pebbledash/storage/internal/replica"
)

// State is the database to which the raft logs are applied.
type State struct {
	*node.Env
	Replicas *replica.Set
	// Dir is set before the first use.
	Dir *datadir.Dir
	// CacheBytes bounds the block cache. MemTableBytes bounds the memtable.
	CacheBytes    int64
	MemTableBytes uint64
	// Flushed is signalled after each flush. It must have a buffer of one.
	Flushed chan struct{}

	// DB and cache are set by Open.
	DB     *engine.DB
	Cache  *engine.Cache
	lists  listMeter
	Stalls engine.Stalls
}

// Open opens or creates the database.
func (st *State) Open() (err error) {
	// Pebble counts its memtables against the cache's capacity. So make room for two memtables, plus at least
	// CacheBytes/2 for cached blocks.
	st.Cache = engine.NewCache(max(st.CacheBytes, st.CacheBytes/2+2*int64(st.MemTableBytes)))
	defer st.Cache.Unref()
	st.DB, err = engine.Open(engine.Config{
		Dir: st.Dir.StateDir(), FS: st.Dir.FS(),
		Cache: st.Cache, MemTableBytes: st.MemTableBytes, HoldFiles: true,
		Logger: st.Logger, Fatal: st.Fail, Stalls: &st.Stalls, Clock: st.Clock,
		OnFlush: func() {
			select {
			case st.Flushed <- struct{}{}:
			default:
			}
		},
	})
	return err
}

// ErrUnwritable means that a request needs to write to the member's disk, and the disk cannot take that.
var ErrUnwritable = errors.New("pebbledash: the member's disk is full, read-only, or has lost the data directory " +
	"(see the member's log); \"etcdctl snapshot save\" needs no writes, but fails if a deleted file was not held open")

// TryFlush is like [State.Flush], but returns ErrUnwritable if the flush would fail, and so stop the member. Use it for
// every flush that a client asks for.
func (st *State) TryFlush() error {
	if st.Err() != nil {
		return st.Flush() // It writes nothing.
	}
	if err := st.DB.CheckWritable(); err != nil {
		st.Logger.Warn("cannot flush the database for a request; the member keeps serving", "error", err)
		return ErrUnwritable
	}
	return st.Flush()
}

// FailIfCorrupt stops the member if a reader has found damage, and returns err. Deleted files do not count, because the
// running member may then have the last copy of the data.
func (st *State) FailIfCorrupt(err error) error {
	if !engine.IsDamage(err) || errors.Is(err, fs.ErrNotExist) || st.DB.CheckInPlace() != nil {
		return err
	}
	return st.FailIfDamaged(err)
}

// Flush makes the state durable, so that the next start has little to replay. It gives up if the member fails.
func (st *State) Flush() error {
	switch err := st.Err(); {
	case errors.Is(err, peerapi.ErrRemoved):
		return nil // A removed member never restarts, so it needs no flush.
	case st.DB == nil || err != nil:
		return err
	}
	flushed, err := st.DB.AsyncFlush()
	if err != nil {
		return fmt.Errorf("member: cannot flush the database to disk: %w", err)
	}
	select {
	case <-flushed:
		return nil
	case <-st.Failed:
	}
	return st.Err()
}
