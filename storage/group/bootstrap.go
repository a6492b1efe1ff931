package group

import (
	"errors"
	"fmt"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/raftlog"
)

// Bootstrap writes the initial state and log of a group. It is safe to retry. All voters must pass the same arguments.
//
// memberRows describes the members by ID, and may be empty. flushState must make the state durable.
func Bootstrap(l *Log, store *mvcc.Store, voters []uint64, memberRows map[uint64][]byte, flushState func() error) error {
	const (
		index = 1
		term  = 1
	)
	if l.Bootstrapped() {
		return nil
	}
	row, err := proto.Marshal(&raftpb.ConfState{Voters: voters})
	if err != nil {
		return fmt.Errorf("group: cannot encode the initial raft configuration: %w", err)
	}
	if store.Applied().Index == 0 {
		b := store.NewBatch()
		err := errors.Join(b.Add(index, term, nil), b.SetConfState(row))
		for id, member := range memberRows {
			err = errors.Join(err, b.SetMember(id, member))
		}
		if err != nil {
			b.Drop()
			return fmt.Errorf("group: cannot write the initial state: %w", err)
		}
		if _, err := b.Commit(); err != nil {
			return err
		}
	}
	// Flush the state before creating the log, because the log cannot rebuild the initial state after a crash.
	if err := flushState(); err != nil {
		return fmt.Errorf("group: cannot flush the initial state to disk: %w", err)
	}
	return l.Bootstrap(index, term)
}

// Bootstrapped reports whether the log has ever been written.
func (l *Log) Bootstrapped() bool { return l.bootstrapped }

// IsUnused reports whether the log has stored no entry and no new term since it was bootstrapped.
func (l *Log) IsUnused() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.last <= 1 && l.hard.GetTerm() <= 1
}

// Bootstrap makes an empty log begin after the entry with the given index and term.
func (l *Log) Bootstrap(index, term uint64) error {
	truncated := &raftlog.Position{Index: index, Term: term}
	if err := l.logs.Write([]raftlog.Change{{Group: l.group, Restart: truncated}}, true); err != nil {
		return fmt.Errorf("group: cannot initialize the raft log: %w", err)
	}
	l.bootstrapped = true
	l.truncated = index
	l.last = index
	l.written = index
	l.terms = []termRun{{index, term}}
	l.sizes = []sizeMark{{index: index}}
	l.hard.Term = &term
	return nil
}

// BeginEmpty bootstraps an empty log at index 0, for a replica that will receive a snapshot. It
// does nothing if the log is already bootstrapped.
func (l *Log) BeginEmpty() error {
	if l.bootstrapped {
		return nil
	}
	return l.Bootstrap(0, 0)
}
