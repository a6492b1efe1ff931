package etcddir

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
)

// A Position identifies an entry of the raft log. Its JSON is part of the protocol between members.
type Position struct {
	Term  uint64 `json:"term"`
	Index uint64 `json:"index"`
}

// Compare orders the ends of two logs, as raft does in an election.
func (p Position) Compare(other Position) int {
	return cmp.Or(cmp.Compare(p.Term, other.Term), cmp.Compare(p.Index, other.Index))
}

type entry struct {
	Position
	changesMembers bool
	data           []byte
}

// entryOverheadBytes is about the size of an entry without data.
const entryOverheadBytes = 48

// logTail is the part of the log that the database lacks.
type logTail struct {
	// applied is the last entry in the database.
	applied             Position
	memberID, clusterID uint64
	// commit is the last index that the member knew to be committed.
	commit uint64
	// entries has ascending indexes above applied.Index. It has a gap if etcd was killed while it installed a snapshot.
	entries []entry
	// bytes counts the entries that were read. If maxBytes is set, entries ends soon after that many.
	bytes, maxBytes int
	// skipsRequests keeps the data only of entries that change members.
	skipsRequests bool
}

// logFileFormat is the name of a file of the log: its number, and the index of its first entry.
const logFileFormat = "%016x-%016x.wal"

func (t *logTail) read(ctx context.Context, dir string) error {
	files, err := os.ReadDir(dir)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	var paths []string
	for _, f := range files {
		var number, first uint64
		_, _ = fmt.Sscanf(f.Name(), logFileFormat, &number, &first) // The next line finds an error.
		if f.Name() != fmt.Sprintf(logFileFormat, number, first) || f.Name() == sealName {
			continue
		}
		if first <= t.applied.Index {
			paths = nil // The database includes the earlier files.
		}
		paths = append(paths, filepath.Join(dir, f.Name()))
	}
	if len(paths) == 0 {
		return fmt.Errorf("%w from %s", ErrNoLog, dir)
	}
	var records chain
	for i, path := range paths {
		file, err := os.ReadFile(path)
		if err := cmp.Or(err, ctx.Err()); err != nil {
			return err
		}
		if err := records.read(file, t.add); err != nil && (i < len(paths)-1 || !errors.Is(err, errTorn)) {
			return fmt.Errorf("%s is damaged: %w", path, err)
		}
	}
	if t.memberID == 0 || t.clusterID == 0 {
		return fmt.Errorf("%s is damaged: it names no member", paths[0])
	}
	if t.last().Term < t.applied.Term {
		t.entries = nil // A leader's snapshot has replaced them.
	}
	return nil
}

func (t *logTail) add(kind uint64, m message) error {
	switch kind {
	case kindMetadata:
		t.memberID = m[1].num
		t.clusterID = m[2].num
	case kindEntry:
		at := Position{Term: m[2].num, Index: m[3].num}
		// An entry replaces those of an earlier leader from its index on.
		for len(t.entries) > 0 && t.last().Index >= at.Index {
			t.entries = t.entries[:len(t.entries)-1]
		}
		if t.skipsRequests && m[1].num == 0 {
			m[4].data = nil
		}
		if isFull := t.maxBytes > 0 && t.bytes > t.maxBytes && len(t.entries) > 0; at.Index > t.applied.Index && !isFull {
			t.bytes += entryOverheadBytes + len(m[4].data)
			t.entries = append(t.entries, entry{at, m[1].num != 0, bytes.Clone(m[4].data)})
		} else if at.Index == t.applied.Index {
			t.applied.Term = max(t.applied.Term, at.Term) // Some versions store an older term in the database.
		}
	case kindHardState:
		t.commit = m[3].num
	case kindChecksum, kindSnapshot:
	default:
		return fmt.Errorf("a record has the unknown type %d", kind)
	}
	return nil
}

func (t *logTail) last() Position {
	if len(t.entries) == 0 {
		return t.applied
	}
	return t.entries[len(t.entries)-1].Position
}

func (t *logTail) hasGap() bool {
	return max(t.commit, t.last().Index) != t.applied.Index+uint64(len(t.entries))
}
