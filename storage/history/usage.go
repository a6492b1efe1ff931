package history

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"time"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// Usage is the size of one resource's history.
type Usage struct {
	// Versions counts the versions, including tombstones.
	Versions int64
	// Bytes is the size of the versions' keys and values before compression.
	Bytes int64
}

func (u *Usage) add(more Usage) {
	u.Versions += more.Versions
	u.Bytes += more.Bytes
}

// usageKey identifies the size statistics of one resource in one ten-minute period. These statistics can be spread over
// several database rows, which readers must sum.
type usageKey struct {
	slot     slot
	resource string
}

func (k usageKey) encode(to int64, g mvcc.GroupID) []byte {
	return engine.AppendVersion(append(k.slot.appendPrefix(nil, tableUsage), k.resource...), max(to, 1), int64(g))
}

func (u Usage) encode() []byte {
	row := binary.AppendUvarint(nil, uint64(u.Versions))
	row = binary.AppendUvarint(row, 0) // The row format has an unused field here.
	return binary.AppendUvarint(row, uint64(u.Bytes))
}

func splitUsage(key, row []byte) (at usageKey, u Usage, err error) {
	prefix, _, _, err := engine.SplitVersion(key)
	var same int64
	for _, field := range []*int64{&u.Versions, &same, &u.Bytes} {
		v, n := binary.Uvarint(row)
		if n <= 0 {
			err = errors.New("the value is truncated")
			break
		}
		*field = int64(v)
		row = row[n:]
	}
	if len(prefix) < slotPrefixLen {
		err = errors.New("the key is truncated")
	}
	if err != nil {
		return at, u, fmt.Errorf("history: a usage record is malformed (key %x): %w", key, err)
	}
	return usageKey{slot(binary.BigEndian.Uint32(prefix[1:])), string(prefix[slotPrefixLen:])}, u, nil
}

// addStoredUsage reads the usage stored under key, if any, and adds it to u.
func (st *Store) addStoredUsage(key []byte, u *Usage) error {
	row, err := st.db.GetCopy(key)
	if err != nil || row == nil {
		return err
	}
	_, before, err := splitUsage(key, row)
	u.add(before)
	return err
}

// Usage returns the usage of each resource, such as "pods". Keys that belong to no resource are counted under "".
func (st *Store) Usage(ctx context.Context) (map[string]Usage, error) {
	all := map[string]Usage{}
	err := st.UsageOverTime(ctx, func(_ time.Time, resource string, more Usage) {
		u := all[resource]
		u.add(more)
		all[resource] = u
	})
	if err != nil {
		return nil, err
	}
	return all, nil
}

// UsageOverTime reports to fn the number and size of the stored versions, by resource and by the ten-minute period in
// which they were replaced. fn may be called several times for the same resource and period, and should sum the values.
//
// NB: after ErrFailed is returned, another goroutine may still call fn.
func (st *Store) UsageOverTime(ctx context.Context, fn func(begin time.Time, resource string, u Usage)) error {
	return st.do(func() error {
		return each(st.db, tableUsage, func(key, row []byte) error {
			at, u, err := splitUsage(key, row)
			if err == nil {
				fn(at.slot.begin(), at.resource, u)
			}
			return errors.Join(err, ctx.Err())
		})
	})
}

// UsageResolution is the length of the periods that UsageOverTime reports.
const UsageResolution = slotSpan

// deleteUsage deletes size statistics from the given ten-minute period. Each row of statistics covers one resource and
// a range of revisions. A row is deleted if its range ends at or before rev and the match function selects the row's
// resource.
func (st *Store) deleteUsage(batch *engine.Batch, s slot, match func(class int) bool, rev int64) error {
	lower := engine.AppendPrefix(s.appendPrefix(nil, tableUsage))
	upper := engine.AppendPrefix((s + 1).appendPrefix(nil, tableUsage))
	it, err := st.db.NewIter(&engine.IterOptions{LowerBound: lower, UpperBound: upper})
	if err != nil {
		return err
	}
	for ok := it.First(); ok && err == nil; ok = it.Next() {
		var at usageKey
		if at, _, err = splitUsage(it.Key(), it.Value()); err != nil {
			break
		}
		_, to, _, _ := engine.SplitVersion(it.Key())
		if match(st.classes.byName[cmp.Or(at.resource, Other)]) && to <= rev {
			err = batch.Delete(it.Key(), nil)
		}
	}
	return errors.Join(err, it.Error(), it.Close())
}
