package mvcc

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"github.com/pebbledash/pebbledash/storage/engine"
)

// addLease writes a lease's row: TTL and remaining TTL, as varints.
func (b *Batch) addLease(c LeaseChange, ttl, remaining int64) error {
	b.out.Leases = append(b.out.Leases, c)
	b.keyBuf = b.store.group.leaseKey(b.keyBuf[:0], c.ID)
	b.valueBuf = appendLease(b.valueBuf[:0], ttl, remaining)
	return b.pb.Set(b.keyBuf, b.valueBuf, nil)
}

func appendLease(dst []byte, ttl, remaining int64) []byte {
	return binary.AppendUvarint(binary.AppendUvarint(dst, uint64(ttl)), uint64(remaining))
}

// lostTTL is the fallback TTL, in seconds, for a lease whose stored TTL was erased by a bug in release c6eac26. With
// default settings, every affected lease had a TTL above 300 seconds.
const lostTTL = 300

func splitLease(row []byte) (ttl, remaining int64, err error) {
	t, n := binary.Uvarint(row)
	if n > 0 {
		if r, m := binary.Uvarint(row[n:]); m > 0 {
			return int64(cmp.Or(t, max(r, lostTTL))), int64(r), nil
		}
	}
	return 0, 0, fmt.Errorf("mvcc: a stored lease is malformed: %x", row)
}

// leaseTTL returns a lease's granted TTL as of this batch, or
// engine.ErrNotFound.
func (b *Batch) leaseTTL(id int64) (int64, error) {
	if b.lastLeaseChange == nil {
		b.lastLeaseChange = map[int64]LeaseChange{}
	}
	for _, c := range b.out.Leases[b.leasesSeen:] {
		if c.Kind == LeaseGranted || c.Kind == LeaseRevoked {
			b.lastLeaseChange[c.ID] = c
		}
	}
	b.leasesSeen = len(b.out.Leases)
	if c, ok := b.lastLeaseChange[id]; ok {
		if c.Kind == LeaseRevoked {
			return 0, engine.ErrNotFound
		}
		return c.TTL, nil
	}
	row, closer, err := b.store.db.Get(b.store.group.leaseKey(nil, id))
	if err != nil {
		return 0, err
	}
	ttl, _, err := splitLease(row)
	return ttl, cmp.Or(err, closer.Close())
}

// Leases calls fn for every lease, in the order of their ids.
func (s *Store) Leases(fn func(id, ttl, remaining int64)) error {
	return s.group.readLeases(s.each, fn)
}

func (g GroupID) readLeases(each rowSource, fn func(id, ttl, remaining int64)) error {
	lower, upper := g.bounds(tableLease)
	return each(lower, upper, func(key, row []byte) error {
		id, err := splitLeaseKey(key)
		if err != nil {
			return err
		}
		ttl, remaining, err := splitLease(row)
		if err == nil {
			fn(id, ttl, remaining)
		}
		return err
	})
}

// AllLeases returns all leases, sorted by ID.
func (s *Store) AllLeases() (all []Lease, err error) {
	err = s.Leases(func(id, ttl, remaining int64) {
		all = append(all, Lease{ID: id, TTL: ttl, Remaining: remaining})
	})
	return all, err
}

// Joins calls fn(id, g) for each pair of a lease and a group, where the group is allowed to attach keys to the lease.
func (s *Store) Joins(fn func(id int64, g GroupID)) error {
	lower, upper := s.group.bounds(tableJoin)
	return s.each(lower, upper, func(key, _ []byte) error {
		id, g, err := splitJoinKey(key)
		if err == nil {
			fn(id, g)
		}
		return err
	})
}

// LeaseKeys returns the keys that are attached to a lease, in order.
func (s *Store) LeaseKeys(id int64) ([][]byte, error) {
	return s.AttachedKeys(context.Background(), id, 0)
}

var errStopIteration = errors.New("mvcc: the requested number of keys has been read")

// AttachedKeys returns the keys that are attached to a lease, in order. A nonzero limit caps the number of keys.
func (s *Store) AttachedKeys(ctx context.Context, id int64, limit int) ([][]byte, error) {
	var keys [][]byte
	err := s.EachAttachedKey(ctx, id, func(key []byte) error {
		if keys = append(keys, key); len(keys) == limit {
			return errStopIteration
		}
		return nil
	})
	if errors.Is(err, errStopIteration) {
		err = nil
	}
	return keys, err
}

// maxKeyBlockBytes limits the memory that the keys of EachAttachedKey share, and so what one kept key holds on to.
const maxKeyBlockBytes = 16 << 10

// EachAttachedKey calls fn for each key that is attached to a lease, in order, until fn fails. fn may keep the key.
func (s *Store) EachAttachedKey(ctx context.Context, id int64, fn func(key []byte) error) error {
	lower, upper := s.group.attachBounds(id)
	it, pending, err := s.view(&engine.IterOptions{LowerBound: lower, UpperBound: upper})
	if err != nil {
		return fmt.Errorf("mvcc: %w", err)
	}
	steps := 0
	var block []byte // The copies of the keys share blocks of growing size.
	return eachRow(it, func(key, _ []byte) error {
		if steps++; steps%stepsPerCheck == 0 {
			if err := ctx.Err(); err != nil {
				return err
			}
		}
		_, key = splitAttachKey(key)
		if len(key) > cap(block)-len(block) {
			block = make([]byte, 0, max(len(key), min(2*cap(block), maxKeyBlockBytes)))
		}
		block = append(block, key...)
		key = slices.Clip(block[len(block)-len(key):])
		if pending.mayDetach(id, key) {
			if h, ok, err := s.Head(key); err != nil || !ok || h.Lease != id {
				return err
			}
		}
		return fn(key)
	})
}

// Lease is the durable part of a lease. TTL and Remaining are in seconds.
type Lease struct{ ID, TTL, Remaining int64 }

func hasLease(db *engine.DB, id int64) (bool, error) {
	row, err := db.GetCopy(CoreGroup.leaseKey(nil, id))
	return row != nil, err
}

// AttachedLeases calls fn for every lease that has attached keys, in ID order, even if the lease no
// longer exists. Its cost grows with the number of leases, not of keys.
func (s *Store) AttachedLeases(fn func(id int64) error) error {
	lower, upper := s.group.bounds(tableAttach)
	it, err := s.db.NewIter(&engine.IterOptions{LowerBound: lower, UpperBound: upper})
	if err != nil {
		return fmt.Errorf("mvcc: cannot list the leases that have keys: %w", err)
	}
	defer func() { _ = it.Close() }()
	for ok := it.First(); ok; {
		key := it.Key()
		if len(key) < tablePrefixLen+8 {
			return fmt.Errorf("mvcc: malformed row in the index of keys by lease: %x", key)
		}
		id := int64(binary.BigEndian.Uint64(key[tablePrefixLen:]))
		if err := fn(id); err != nil {
			return err
		}
		_, next := s.group.attachBounds(id)
		ok = it.SeekGE(next)
	}
	if err := it.Error(); err != nil {
		return fmt.Errorf("mvcc: cannot list the leases that have keys attached: %w", err)
	}
	return nil
}
