package history

import (
	"context"
	"slices"
	"time"

	"github.com/pebbledash/pebbledash/storage/engine"
)

// The history reacts to a lack of disk space in steps, at these amounts of free space.
const (
	// Below minFreeBytes, it adds about spareBytes, and then only what keeps its earlier moments exact (see sealedGroup).
	minFreeBytes = 512 << 20
	// Below minWriteBytes, it gives up a write that takes more than checkEvery.
	minWriteBytes = 80 << 20
	// Below rescueBytes, the member is no longer ready (datadir.MinFreeBytes), and the oldest versions make room.
	rescueBytes = 64 << 20
	// Below minSealBytes, it adds nothing.
	minSealBytes = 32 << 20
)

// spareBytes is the size of the versions, before compression, that a lack of space does not cost.
const spareBytes = 16 << 20

// mustSeal reports whether the disk is too full for all the versions that a scrub frees.
func (st *Store) mustSeal() bool {
	added := st.Bytes.Load()
	if st.hasSpace(0) {
		st.bytesBeforeLack.Store(-1)
		return false
	}
	st.bytesBeforeLack.CompareAndSwap(-1, added)
	return added-st.bytesBeforeLack.Load() >= spareBytes || !st.hasFree(minWriteBytes+2*spareBytes)
}

// spaceInterval is how often Run checks whether the member needs the history's space.
const spaceInterval = time.Second

// missingBytes returns the disk space that the member lacks, if deleting versions can give it that much. Otherwise it returns 0.
func (c *Config) missingBytes(historyBytes func() int64) int64 {
	missing := int64(rescueBytes)
	// The history may have a file system of its own.
	for _, dir := range []string{c.Dir, c.FS.PathDir(c.Dir)} {
		left, _, known, err := engine.SpaceLeft(c.FS, dir)
		if err != nil || !known || left >= rescueBytes {
			return 0
		}
		missing = min(missing, rescueBytes-int64(left))
	}
	if missing > historyBytes() {
		return 0
	}
	return missing
}

// Rescue deletes the oldest versions if the disk is so full that the member would stop, and if that saves it.
func (st *Store) Rescue(ctx context.Context) error {
	usage := func() int64 {
		used, _ := st.DiskUsage() // A history that cannot be measured gives no space.
		return int64(used)
	}
	if st.cfg.missingBytes(usage) == 0 {
		return nil
	}
	st.trimMu.Lock()
	defer st.trimMu.Unlock()
	// Files go some time after their rows. Measuring earlier would delete for the same lack twice.
	awaitFiles := func() error { return st.do(func() error { return st.db.AwaitDeletions(ctx) }) }
	if err := awaitFiles(); err != nil {
		return err
	}
	missing := st.cfg.missingBytes(usage)
	if missing == 0 {
		return nil
	}
	// Leave a margin, so that the member's next write does not bring the lack back.
	margin := min(usage()/8, rescueBytes)
	if err := st.do(func() error { return st.freeOldest(ctx, missing, margin) }); err != nil {
		return err
	}
	return awaitFiles()
}

// freeOldest deletes the oldest slots until it has freed the missing bytes. It also deletes those that fit into the margin.
func (st *Store) freeOldest(ctx context.Context, missing, margin int64) error {
	st.writeMu.Lock()
	defer st.writeMu.Unlock()
	slots, err := st.slots()
	if err != nil {
		return err
	}
	var freed int64
	var begin time.Time
	for _, s := range slots {
		lower, upper := s.bounds()
		size, err := st.db.EstimateDiskUsage(lower, upper)
		if err != nil {
			return err
		}
		if freed >= missing && freed+int64(size) > missing+margin {
			break
		}
		if err := st.excise(ctx, s, slices.Repeat([]slot{s + 1}, len(st.classes.all)), lower, upper); err != nil {
			return err
		}
		freed += int64(size)
		begin = (s + 1).begin()
	}
	st.cfg.Logger.Error("the disk is full; deleted the oldest versions of the history to keep the member running",
		"freed_bytes", freed, "history_begins", begin)
	return st.refreshSlots()
}

// runRescuer calls Rescue until ctx is done.
func (st *Store) runRescuer(ctx context.Context) {
	ticker := st.cfg.Clock.NewTicker(spaceInterval)
	defer ticker.Stop()
	for hasFailed := false; ; {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C():
		}
		err := st.Rescue(ctx)
		if err != nil && !hasFailed && ctx.Err() == nil {
			st.cfg.Logger.Warn("the disk is full, and the oldest versions of the history cannot be deleted", "error", err)
		}
		hasFailed = err != nil
	}
}
