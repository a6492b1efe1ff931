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
//  1. The snapshot's data replaces the state. The snapshot's index and term are saved with the data.
//  2. The raft log is "restarted": one synced write drops all its entries, and makes it begin after the snapshot.
//
// Step 2 loses no committed data. Raft restores a snapshot only if the log ends before the snapshot or conflicts with
// it. So each dropped entry is either part of the snapshot, or was never committed.
//
// After a crash between the steps, finishRestore carries out step 2. Do not apply entries between the steps:
// finishRestore would then see a higher applied index, and skip step 2.

// finishRestore completes a snapshot restore that a crash interrupted: it resets the log to begin after the snapshot.
// It must be called before Log.start.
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
	// A replica creates its log before it accepts any snapshot, so a missing log means that data was lost. Do not
	// create a new log: the replica would forget its vote, and could vote twice in one term.
	if !l.bootstrapped || index < l.truncated {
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
	// If the snapshot has a newer term, adopt that term and clear the vote, which belongs to the old term.
	hard := &raftpb.HardState{Term: l.hard.Term, Vote: l.hard.Vote, Commit: &index}
	if hard.GetTerm() < term {
		hard.Term = &term
		hard.Vote = nil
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

// beginRestart disables truncation while the log is being reset to begin after a snapshot. A concurrent truncation
// could overwrite the log's new start index with an older one.
func (l *Log) beginRestart() {
	l.truncateMu.Lock()
	defer l.truncateMu.Unlock()
	l.mu.Lock()
	defer l.mu.Unlock()
	l.restarting = true
}

// restartLocked empties the in-memory log, so that its next entry is index+1. The caller must already have reset the
// log on disk in the same way.
func (l *Log) restartLocked(index, term uint64) {
	l.truncated = index
	l.last = index
	l.terms = []termRun{{index, term}}
	l.tail = nil
	l.tailSize = 0
	l.sizes = []sizeMark{{index, l.bytes}}
	// The entries up to index are part of the snapshot, so count them as applied.
	l.applied = max(l.applied, index)
	l.raftApplied = max(l.raftApplied, index)
	l.restarting = false
}

// setSnapshotSource sets the callback that describes the current snapshot for Log.Snapshot. The callback must be set
// before raft reads the log.
//
// The callback runs on the group's loop and must not block. Its results must not be modified.
func (l *Log) setSnapshotSource(source func() (index, term uint64, conf *raftpb.ConfState)) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.source = source
}

// Snapshot implements raft.Storage. It returns only the snapshot's metadata. The transport reads and sends the data
// later, so the follower may receive a newer state than this metadata describes.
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
	// Offer the snapshot only if the log has all the entries that follow it. The receiver needs them to catch up.
	if index == 0 || index < l.truncated || conf == nil {
		return nil, raft.ErrSnapshotTemporarilyUnavailable
	}
	return &raftpb.Snapshot{Metadata: &raftpb.SnapshotMetadata{ConfState: conf, Index: &index, Term: &term}}, nil
}
