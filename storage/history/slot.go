package history

import (
	"encoding/binary"
	"errors"
	"slices"
	"time"

	"github.com/pebbledash/pebbledash/storage/engine"
)

// slotSpan is the length of a [slot]. It is part of the file format.
const slotSpan = 10 * time.Minute

// slot is the number of a ten-minute period, counted from the Unix epoch. Each history row belongs to one period.
type slot uint32

func slotOf(t time.Time) slot { return slot(max(t.UnixMilli(), 0) / slotSpan.Milliseconds()) }

// begin returns the time at which this ten-minute period starts.
func (s slot) begin() time.Time { return time.UnixMilli(int64(s) * slotSpan.Milliseconds()) }

// slotPrefixLen is the length of a row key's prefix: one byte for the table, and four for the [slot].
const slotPrefixLen = 5

func (s slot) appendPrefix(dst []byte, table byte) []byte {
	return binary.BigEndian.AppendUint32(append(dst, table), uint32(s))
}

// bounds returns the range of engine keys that holds the versions of this ten-minute period.
func (s slot) bounds() (lower, upper []byte) {
	return engine.AppendPrefix(s.appendPrefix(nil, tableVersions)), engine.AppendPrefix((s + 1).appendPrefix(nil, tableVersions))
}

// versionsKey returns the position in Pebble at which the versions of key begin, within this ten-minute period.
func (s slot) versionsKey(dst, key []byte) []byte {
	return engine.AppendPrefix(append(s.appendPrefix(dst, tableVersions), key...))
}

// refreshSlots reloads st.cachedSlots, the cached list of ten-minute periods that contain versions.
func (st *Store) refreshSlots() error {
	slots, err := st.slots()
	if err != nil {
		return err
	}
	st.mu.Lock()
	defer st.mu.Unlock()
	st.cachedSlots = slots
	return nil
}

// slots returns the ten-minute periods that contain at least one version, oldest first.
func (st *Store) slots() (all []slot, err error) {
	it, err := st.db.NewIter(&engine.IterOptions{
		LowerBound: engine.AppendPrefix([]byte{tableVersions}),
		// Leave out the highest slot number, for which s+1 would overflow. Only a damaged row can have it.
		UpperBound: engine.AppendPrefix((slotOf(MaxTime) + 1).appendPrefix(nil, tableVersions)),
	})
	if err != nil {
		return nil, err
	}
	for ok := it.First(); ok; {
		s := slot(binary.BigEndian.Uint32(it.Key()[1:]))
		all = append(all, s)
		ok = it.SeekGE(engine.AppendPrefix((s + 1).appendPrefix(nil, tableVersions)))
	}
	return all, errors.Join(it.Error(), it.Close())
}

// rangeBounds returns the Pebble bounds of the key range st.trimRanges[at] within the given ten-minute period.
func (st *Store) rangeBounds(s slot, at int) (lower, upper []byte) {
	lower = s.versionsKey(nil, []byte(st.trimRanges[at].start))
	if at+1 < len(st.trimRanges) {
		return lower, s.versionsKey(nil, []byte(st.trimRanges[at+1].start))
	}
	_, upper = s.bounds()
	return lower, upper
}

// addSlots adds newSlots to st.cachedSlots. Call it before ingesting versions into the new slots.
func (st *Store) addSlots(newSlots []slot) {
	st.mu.Lock()
	defer st.mu.Unlock()
	all := append(slices.Clone(st.cachedSlots), newSlots...)
	slices.Sort(all)
	st.cachedSlots = slices.Compact(all)
}
