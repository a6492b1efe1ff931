package group

import (
	"errors"
	"fmt"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"

	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/raftlog"
)

// A snapshot is restored in two steps:
//
//  1. The snapshot's rows replace the state, which records the snapshot's index and term.
//  2. The log is restarted: one synced write drops all entries, and makes the log begin after the snapshot.
//
// Step 2 is safe: raft restores a snapshot only if the log lacks the snapshot's last entry, so any later entries were
// never committed.
//
// No entry is applied between the steps, so a crash there leaves the state exactly at the snapshot. That is how
// finishRestore tells such a crash from a damaged log.

// BeginEmpty bootstraps an empty log at index 0, for a replica that will receive a snapshot. It
// does nothing if the log is already bootstrapped.
func (l *Log) BeginEmpty() error {
	if l.begun {
		return nil
	}
	return l.Bootstrap(0, 0)
}

// finishRestore restarts the log if a crash interrupted the restore of a snapshot. It must be called before Log.start.
func (l *Log) finishRestore(store *mvcc.Store) error {
	index, term, err := store.Restored()
	if err != nil {
		return err
	}
	if applied := store.Applied(); index == 0 || applied.Index != index || applied.Term != term {
		return nil
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	// Do not recreate a missing log. It existed before the snapshot arrived (see BeginEmpty), and the replica's vote
	// was lost with it.
	if !l.begun || index < l.truncated {
		return nil // Log.start will report that the data directory is damaged.
	}
	got, err := l.termLocked(index)
	switch {
	case err == nil && got == term:
		return nil
	case err != nil && !errors.Is(err, raft.ErrUnavailable):
		return fmt.Errorf("group: cannot finish restoring a snapshot: %w", err)
	case index == l.truncated:
		return fmt.Errorf("group: the data directory is damaged: entry %d has term %d in the database, but term %d in the log",
			index, term, got)
	}
	// Adopt the snapshot's term if it is newer. The replica cannot have voted in that term.
	hard := &raftpb.HardState{Term: l.hard.Term, Vote: l.hard.Vote, Commit: &index}
	if hard.GetTerm() < term {
		hard.Term, hard.Vote = &term, nil
	}
	err = l.logs.Write([]raftlog.Change{{
		Group: l.group, Restart: &raftlog.Position{Index: index, Term: term}, HardState: encodeHardState(hard),
	}}, true)
	if err != nil {
		return fmt.Errorf("group: cannot reset the raft log after restoring a snapshot: %w", err)
	}
	l.written = index
	l.hard = hard
	l.restartLocked(index, term)
	return nil
}

// beginRestart disables truncation until the log has restarted. Otherwise a late truncation could move the start of the
// log back before the snapshot.
func (l *Log) beginRestart() {
	l.truncateMu.Lock()
	defer l.truncateMu.Unlock()
	l.mu.Lock()
	defer l.mu.Unlock()
	l.restarting = true
}

// restartLocked empties the in-memory log, and makes it begin after index. The restart must already be on disk.
func (l *Log) restartLocked(index, term uint64) {
	l.truncated, l.last = index, index
	l.terms = []termRun{{index, term}}
	l.tail, l.tailSize = nil, 0
	l.sizes = []sizeMark{{index, l.bytes}}
	// Raft will not ask for entries from before the snapshot.
	l.applied, l.raftApplied = max(l.applied, index), max(l.raftApplied, index)
	l.restarting = false
}

// setSnapshotSource sets the callback that describes the current snapshot for Log.Snapshot. It must be called before
// raft reads the log.
//
// The callback runs on the group's loop and must not block. Its results must not be modified.
func (l *Log) setSnapshotSource(source func() (index, term uint64, conf *raftpb.ConfState)) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.source = source
}

// Snapshot implements raft.Storage. It returns only metadata. The rows are sent outside raft, and may be newer.
func (l *Log) Snapshot() (*raftpb.Snapshot, error) {
	l.mu.Lock()
	source := l.source
	l.mu.Unlock()
	if source == nil {
		return nil, raft.ErrSnapshotTemporarilyUnavailable
	}
	index, term, conf := source()
	l.mu.Lock()
	defer l.mu.Unlock()
	// The receiver could not catch up from a snapshot that is older than the log.
	if index == 0 || index < l.truncated || conf == nil {
		return nil, raft.ErrSnapshotTemporarilyUnavailable
	}
	return &raftpb.Snapshot{Metadata: &raftpb.SnapshotMetadata{ConfState: conf, Index: &index, Term: &term}}, nil
}
