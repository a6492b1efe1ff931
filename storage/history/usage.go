package history

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"time"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// Usage is what the history has of one resource.
type Usage struct {
	// Versions counts deletions, too. Bytes are of keys and values, before they are packed.
	Versions, Bytes int64
}

func (u *Usage) add(more Usage) {
	u.Versions += more.Versions
	u.Bytes += more.Bytes
}

// usageKey names a row of usage, of which there is one for each time that a group has
// written versions.
type usageKey struct {
	slot     slot
	resource string
}

func (k usageKey) encode(to int64, g mvcc.GroupID) []byte {
	return engine.AppendVersion(append(k.slot.table(nil, tableUsage), k.resource...), max(to, 1), int64(g))
}

func (u Usage) encode() []byte {
	row := binary.AppendUvarint(nil, uint64(u.Versions))
	row = binary.AppendUvarint(row, 0) // Earlier builds have counted here what was the same as before.
	return binary.AppendUvarint(row, uint64(u.Bytes))
}

func splitUsage(key, row []byte) (at usageKey, u Usage, err error) {
	prefix, _, _, err := engine.SplitVersion(key)
	var same int64
	for _, field := range []*int64{&u.Versions, &same, &u.Bytes} {
		v, n := binary.Uvarint(row)
		if n <= 0 {
			err = errors.New("it is cut short")
			break
		}
		*field, row = int64(v), row[n:]
	}
	if err != nil || len(prefix) < slotPrefixLen {
		return at, u, fmt.Errorf("history: bad row of usage: %x: %w", key, err)
	}
	return usageKey{slot(binary.BigEndian.Uint32(prefix[1:])), string(prefix[slotPrefixLen:])}, u, nil
}

// addWritten adds what a row has already: a scrub may come to the same revision again, with the rows of
// another replica.
func (a *Store) addWritten(key []byte, u *Usage) error {
	row, closer, err := a.db.Get(key)
	if errors.Is(err, engine.ErrNotFound) {
		return nil
	}
	if err != nil {
		return err
	}
	_, before, err := splitUsage(key, row)
	u.add(before)
	return errors.Join(err, closer.Close())
}

// Usage returns what there is of each resource, by its path below the prefix, and what all
// of it takes on the disk. The resource "" is all that is none of Kubernetes'.
func (a *Store) Usage(ctx context.Context) (all map[string]Usage, disk uint64, err error) {
	all = map[string]Usage{}
	err = a.UsageOverTime(ctx, func(_ time.Time, resource string, more Usage) {
		u := all[resource]
		u.add(more)
		all[resource] = u
	})
	if err == nil {
		disk, err = a.DiskUsage()
	}
	if err != nil {
		return nil, 0, err
	}
	return all, disk, nil
}

// UsageOverTime calls fn with what there is of each resource, by the time in which it was replaced: from
// begin on for Step. The same may come in several parts.
func (a *Store) UsageOverTime(ctx context.Context, fn func(begin time.Time, resource string, u Usage)) error {
	return a.do(func() error {
		return each(a.db, tableUsage, func(key, row []byte) error {
			at, u, err := splitUsage(key, row)
			if err == nil {
				fn(at.slot.begin(), at.resource, u)
			}
			return errors.Join(err, ctx.Err())
		})
	})
}

// Step is how exactly UsageOverTime knows when something was made.
const Step = slotSpan
