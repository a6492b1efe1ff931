package history

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// PurgedValue replaces the value of a purged version. It looks like an encrypted value, so that the commands of older
// releases refuse to restore it. It is part of the file format, and should not be changed.
const PurgedValue = "k8s:enc:purged:v1:none:"

// Purge replaces the values of the versions that isPurged selects with [PurgedValue]. When it returns, no file of the
// history holds the old values. The versions stay, so the history still shows who changed a key and when.
//
// Purge rewrites all versions, because an expired value can stay in the file of any of its former neighbours.
func (st *Store) Purge(ctx context.Context, isPurged func(key []byte, rev int64) bool) error {
	erase := func(v *mvcc.Version, row []byte) ([]byte, bool) {
		if !v.Tombstone && isPurged(v.Key, v.Rev.Main) {
			row = slices.Concat(row[:len(row)-len(v.Value)], []byte(PurgedValue)) // The value is the row's last field.
		}
		return row, true
	}
	end := engine.AppendPrefix([]byte{tableVersions + 1})
	for lower := engine.AppendPrefix([]byte{tableVersions}); !bytes.Equal(lower, end); {
		// Rewrite one slot at a time, to need little disk space and to let scrubs run in between.
		in := engine.Range{Lower: lower, Upper: end}
		st.mu.Lock()
		for _, s := range st.cachedSlots {
			if _, upper := s.bounds(); engine.Compare(upper, lower) > 0 {
				in.Upper = upper
				break
			}
		}
		st.mu.Unlock()
		st.trimMu.Lock()
		err := st.do(func() error {
			st.writeMu.Lock()
			defer st.writeMu.Unlock()
			clear(st.slotSizes)
			return st.rewriteLocked(ctx, in, erase)
		})
		st.trimMu.Unlock()
		if err != nil {
			return fmt.Errorf("history: cannot rewrite the old versions: %w", err)
		}
		lower = in.Upper
	}
	return st.do(func() error { return st.db.AwaitDeletions(ctx) })
}

// rewriteLocked atomically replaces the versions in a range with edited copies in new files.
//
// REQUIRES: st.writeMu is held.
func (st *Store) rewriteLocked(ctx context.Context, in engine.Range, edit func(v *mvcc.Version, row []byte) (edited []byte, keep bool)) error {
	it, err := st.db.NewIter(&engine.IterOptions{LowerBound: in.Lower, UpperBound: in.Upper})
	if err != nil {
		return err
	}
	w := newRunWriter(st)
	defer st.discardRun(&w.run)
	copyRow := func() error {
		row, err := it.ValueAndErr()
		if err != nil {
			return err
		}
		at, v, err := splitRow(it.Key(), row)
		if err != nil {
			return err
		}
		if row, keep := edit(&v, row); keep {
			return w.add(at, v.Key, v.Rev, row)
		}
		return nil
	}
	for ok := it.First(); ok && err == nil; ok = it.Next() {
		if err = ctx.Err(); err == nil {
			err = copyRow()
		}
	}
	if err := errors.Join(err, it.Error(), it.Close(), w.close()); err != nil {
		return err
	}
	if len(w.paths) == 0 {
		return st.db.Excise(ctx, in.Lower, in.Upper)
	}
	return engine.Replace(ctx, st.db, in.Lower, in.Upper, w.paths)
}
