package history

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/pebbledash/pebbledash/storage/engine"
)

// A trim must write before it frees anything. So the history holds back some disk space, in an empty file with
// preallocated blocks. Older releases ignore the file.
const (
	reserveName = "RESERVE"
	// reserveBytes has room for a flush of the memtable, a new write-ahead log and a new manifest.
	reserveBytes = 8 << 20
)

func (st *Store) reservePath() string { return st.cfg.FS.PathJoin(st.cfg.Dir, reserveName) }

// maybeReserve fills the reserve, unless the member may need that space.
func (st *Store) maybeReserve() {
	if left, _, known, _ := engine.SpaceLeft(st.cfg.FS, st.cfg.Dir); known && left >= 8*reserveBytes {
		st.reserve()
	}
}

// reserve ignores errors, because some file systems cannot preallocate. [Shrink] then reports the lack of space.
func (st *Store) reserve() {
	file, err := st.cfg.FS.OpenReadWrite(st.reservePath(), "pebbledash-history")
	if err != nil {
		return
	}
	_ = file.Preallocate(0, reserveBytes)
	_ = file.Close()
}

// Shrink deletes the oldest ten-minute periods of a closed history until it fits its total size limit, and calls
// [Store.Rescue]. Unlike [Store.Trim], it works on a full disk, and needs neither the member's state nor
// its control planes.
func Shrink(ctx context.Context, cfg Config) error {
	cfg.setDefaults()
	closed := newStore(cfg)
	size := engine.DataBytes(cfg.FS, cfg.Dir)
	if size <= closed.MaxBytes() && cfg.missingBytes(func() int64 { return size }) == 0 {
		return nil
	}
	// Take the space back even after a failure. Otherwise the member would use it up, and the next attempt would have none.
	defer closed.reserve()
	if cfg.FS.Remove(closed.reservePath()) == nil {
		_ = engine.SyncDir(cfg.FS, cfg.Dir) // Some file systems free the blocks only now.
	}
	st, err := open(cfg)
	if err == nil {
		if err = st.do(func() error { return st.shrink(ctx) }); err == nil {
			err = st.Rescue(ctx)
		}
		err = errors.Join(err, st.Close())
	}
	if err != nil {
		return fmt.Errorf("history: cannot delete the oldest versions: %w", err)
	}
	return nil
}

func (st *Store) shrink(ctx context.Context) error {
	st.writeMu.Lock()
	defer st.writeMu.Unlock()
	slots, err := st.slots()
	if err != nil {
		return err
	}
	for _, s := range slots {
		if used, err := st.diskUsage(); err != nil || int64(used) <= st.MaxBytes() {
			return err
		}
		lower, upper := s.bounds()
		if err := st.excise(ctx, s, slices.Repeat([]slot{s + 1}, len(st.classes.all)), lower, upper); err != nil {
			return err
		}
	}
	return nil
}
