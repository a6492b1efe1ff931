package history

import (
	"errors"
	"fmt"

	"github.com/pebbledash/pebbledash/storage/engine"
)

// DiskUsage estimates the size of the versions on disk.
func (st *Store) DiskUsage() (uint64, error) {
	var n uint64
	err := st.do(func() (err error) {
		n, err = st.diskUsage()
		return err
	})
	if err != nil {
		return 0, err
	}
	return n, nil
}

func (st *Store) diskUsage() (uint64, error) {
	return st.db.EstimateDiskUsage(engine.AppendPrefix([]byte{tableVersions}), engine.AppendPrefix([]byte{tableVersions + 1}))
}

// estimate returns the approximate size of some ranges on disk.
func (st *Store) estimate(ranges []engine.Range) (int64, error) {
	var sum int64
	err := st.do(func() error {
		for _, r := range ranges {
			n, err := st.db.EstimateDiskUsage(r.Lower, r.Upper)
			if err != nil {
				return err
			}
			sum += int64(n)
		}
		return nil
	})
	if err != nil {
		return 0, err
	}
	return sum, nil
}

// rangeBytes estimates the size of [lower, upper) on disk. It returns 0 if the range has no rows, even if the range
// lies within a block of other rows. A nonzero size would make Trim try forever to shrink the range.
func (st *Store) rangeBytes(lower, upper []byte) (uint64, error) {
	if found, err := st.hasRows(lower, upper); err != nil || !found {
		return 0, err
	}
	return st.db.EstimateDiskUsage(lower, upper)
}

// hasRows reports whether [lower, upper) contains a row.
func (st *Store) hasRows(lower, upper []byte) (bool, error) {
	it, err := st.db.NewIter(&engine.IterOptions{LowerBound: lower, UpperBound: upper})
	if err != nil {
		return false, err
	}
	found := it.First()
	return found, errors.Join(it.Error(), it.Close())
}

// checkSpace returns an error if less than the given disk space is free, or the database has failed.
func (st *Store) checkSpace(bytes uint64) error {
	if !st.hasFree(bytes) {
		return errors.Join(fmt.Errorf("history: less than %d MiB of disk space is free", bytes>>20), st.Err())
	}
	return st.Err()
}

// hasSpace reports whether the given number of bytes fits on the disk, with minFreeBytes left over.
func (st *Store) hasSpace(bytes uint64) bool { return st.hasFree(minFreeBytes + bytes) }

// hasFree reports whether the disk has that many free bytes. If the free space is unknown, it assumes that there is enough.
func (st *Store) hasFree(bytes uint64) bool {
	left, _, known, err := engine.SpaceLeft(st.cfg.FS, st.cfg.Dir)
	return err != nil || !known || left >= bytes
}
