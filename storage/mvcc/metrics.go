package mvcc

import (
	"fmt"
	"sync/atomic"
)

// Stats counts a store's activity since it was opened.
type Stats struct {
	// Puts and Deletes count the applied changes.
	Puts, Deletes int64
	// PutBytes is the total size of the keys and values that were put.
	PutBytes int64
	// Scrubbed counts the compacted versions that [Store.Scrub] has deleted.
	Scrubbed int64
}

// statCounters holds the counters behind Stats. They are updated once per batch.
type statCounters struct {
	puts, deletes, putBytes, scrubbed atomic.Int64
}

func (c *statCounters) add(b *Batch) {
	if b.puts > 0 {
		c.puts.Add(b.puts)
		c.putBytes.Add(b.putBytes)
	}
	if b.deletes > 0 {
		c.deletes.Add(b.deletes)
	}
}

// Stats returns the store's counters.
func (s *Store) Stats() Stats {
	t := &s.stats
	return Stats{
		Puts: t.puts.Load(), Deletes: t.deletes.Load(), PutBytes: t.putBytes.Load(), Scrubbed: t.scrubbed.Load(),
	}
}

// versionBytes returns the stored size of one version of key, including its row in the revision index. The record
// argument is the size of the version's encoded metadata and value.
func versionBytes(key []byte, record int) int64 {
	const fixed = 2*tablePrefixLen + 24 // The revisions and the key terminators take 24 bytes.
	return int64(fixed + 2*len(key) + record)
}

// Bytes returns the uncompressed size of the stored versions, which counts against the quota. The size can differ
// between replicas until each has deleted its compacted versions.
func (s *Store) Bytes() int64 { return s.bytes.Load() }

// loadBytes recomputes the result of Bytes from the stored counters.
func (s *Store) loadBytes() error {
	freed, err := s.readMetaRevision(metaFreed)
	s.freed = freed
	// Keep the difference between written and freed bytes in one atomic. With an atomic for each counter, a concurrent
	// quota check could read one counter before an update, and the other counter after it.
	s.bytes.Store(s.applied.Written - freed)
	return err
}

// DiskUsage estimates the size of the group's rows on disk, without the memtables.
func (s *Store) DiskUsage() (uint64, error) {
	lower, upper := s.group.span()
	n, err := s.db.EstimateDiskUsage(lower, upper)
	if err != nil {
		return 0, fmt.Errorf("mvcc: cannot estimate disk usage: %w", err)
	}
	return n, nil
}
