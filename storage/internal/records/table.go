package records

import "github.com/pebbledash/pebbledash/storage/mvcc"

// These limits bound the recent changes of each table. A reader that is further behind reads the whole table.
const (
	maxRecentChanges = 256
	maxRecentBytes   = 256 << 10
)

// table is the cache entry for one version of a table. It never changes.
type table struct {
	version int64
	// rows is nil if they have not been read at this version.
	rows map[string][]byte
	// recent has the writes of the last changes, oldest first. The last of them has led to version.
	recent [][]mvcc.RecordWrite
	// recentBytes is the size of recent.
	recentBytes int
}

// after returns the table after a change, or nil if changes in between are unknown.
//
// REQUIRES: the result replaces t in the cache, because the two share the spare capacity of t.recent.
func (t *table) after(change mvcc.RecordChange) *table {
	switch {
	case change.Version <= t.version:
		return t // It was read after the change was committed.
	case change.Version > t.version+1:
		return nil
	}
	next := &table{version: change.Version}
	bytes := bytesOf(change.Writes)
	if bytes > maxRecentBytes {
		return next
	}
	next.recent = append(t.recent, change.Writes) //nolint:gocritic // t keeps its own length.
	next.recentBytes = t.recentBytes + bytes
	for len(next.recent) > maxRecentChanges || next.recentBytes > maxRecentBytes {
		next.recentBytes -= bytesOf(next.recent[0])
		next.recent = next.recent[1:]
	}
	return next
}

func bytesOf(writes []mvcc.RecordWrite) (bytes int) {
	const writeOverhead = 40
	for _, w := range writes {
		bytes += writeOverhead + len(w.Key) + len(w.Value)
	}
	return bytes
}
