package raftlog

import (
	"fmt"
	"math"

	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// groupLog is the log of one group.
type groupLog struct {
	LogState
	id mvcc.GroupID
	// truncatedOnDisk is the raft index up to which the log is durably truncated.
	truncatedOnDisk uint64
	// oldestNeeded is the number of the oldest log file that is needed to load this log from disk.
	oldestNeeded uint64
	// entries holds the location of each entry on disk, in index order. A later entry is never in an older segment.
	// During loading, the list can contain placeholders, whose segment number is 0.
	entries []entryLocation
}

type entryLocation struct {
	term    uint64
	offset  int64
	segment uint64
	length  uint32
	// entryType is the entry's raft type. The entry's checksum does not cover the type, so Files.Read compares the type
	// on disk with this field.
	entryType byte
}

func (l *groupLog) last() uint64 { return l.Truncated.Index + uint64(len(l.entries)) }

func (l *groupLog) lastTerm() uint64 {
	if n := len(l.entries); n > 0 {
		return l.entries[n-1].term
	}
	return l.Truncated.Term
}

// has returns true if the log contains the entry at index.
func (l *groupLog) has(index uint64) bool { return index > l.Truncated.Index && index <= l.last() }

func (l *groupLog) at(index uint64) entryLocation { return l.entries[index-l.Truncated.Index-1] }

func (l *groupLog) restart(p Position) {
	l.Truncated = p
	l.entries = nil
}

// truncate drops the entries up to p.
func (l *groupLog) truncate(p Position) {
	if p.Index > l.Truncated.Index {
		l.entries = l.entries[min(p.Index-l.Truncated.Index, uint64(len(l.entries))):]
		l.Truncated = p
	}
}

// markWritten records that the log on disk matches the log in memory.
func (l *groupLog) markWritten() {
	l.truncatedOnDisk = l.Truncated.Index
	l.oldestNeeded = math.MaxUint64
	if len(l.entries) > 0 {
		l.oldestNeeded = l.entries[0].segment
	}
}

// put adds an entry, and drops any old entries at or after its index.
func (l *groupLog) put(index uint64, loc entryLocation) error {
	if index <= l.Truncated.Index || index > l.last()+1 {
		return fmt.Errorf("cannot append entry %d of group %d: the log has entries %d to %d", index, l.id, l.Truncated.Index+1, l.last())
	}
	l.entries = append(l.entries[:index-l.Truncated.Index-1], loc)
	return nil
}
