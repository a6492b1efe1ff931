package group

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"slices"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/raftlog"
)

// ErrNoReplica means that a member has no replica of a group.
var ErrNoReplica = errors.New("group: this member has no replica of the group")

// forcedGuard makes a configuration change unconditional: the change is applied regardless of the group's current epoch
// and membership.
var forcedGuard = confGuard{epoch: ^uint64(0)}

// OtherReplicas returns all members that might have a replica of the group, except the given member. It takes unapplied
// configuration changes into account. If the given member itself has no replica, it returns ErrNoReplica.
//
// It must be called before the group is opened.
func (l *Log) OtherReplicas(member uint64, store *mvcc.Store) ([]uint64, error) {
	if err := l.finishRestore(store); err != nil {
		return nil, err
	}
	replicas, err := l.possibleReplicas(store, member)
	if err != nil {
		return nil, err
	}
	if !replicas[member] {
		return nil, ErrNoReplica
	}
	delete(replicas, member)
	return slices.Sorted(maps.Keys(replicas)), nil
}

// Unapplied is a log entry that the state does not include yet.
type Unapplied struct {
	Index, Epoch uint64
	Kind         Kind
	// Committed is true if the stored commit index covers the entry. After a crash, it can be false even for an
	// acknowledged write.
	Committed bool
	// Completes is the ID of the decision that a [KindCompletion] entry completes.
	Completes uint64
	// Effects holds the entry's effects on this group. If the entry is a decision, Others holds its effects on the
	// other groups. Both slices are valid only during the callback of [Log.EachUnapplied].
	Effects, Others []byte
}

// EachUnapplied calls fn for each log entry that has not been applied yet. It skips configuration changes, and entries
// that replicas drop, such as duplicates. An entry that was split into pieces is reassembled, and gets the index of its
// last piece.
//
// REQUIRES: the group is not open yet. Call [Log.OtherReplicas] first, because it finishes any interrupted snapshot
// restore.
func (l *Log) EachUnapplied(store *mvcc.Store, fn func(Unapplied) error) error {
	l.mu.Lock()
	w := newUnappliedWalk(store, l.hard.GetCommit(), fn)
	last := l.last
	l.mu.Unlock()
	var entryErr error
	_, err := l.readEntries(store.Applied().Index+1, last+1, func(re *raftpb.Entry) (done bool) {
		entryErr = w.visit(re)
		return entryErr != nil
	})
	return errors.Join(err, entryErr)
}

// unappliedWalk follows a log by the rules of the applier, and passes on the entries that would take effect.
type unappliedWalk struct {
	epoch, number, committed uint64
	pieces                   [][]byte
	// isAfterGap makes the walk go on with the next entry that is not stale, whatever its number.
	isAfterGap bool
	fn         func(Unapplied) error
}

func newUnappliedWalk(store *mvcc.Store, committed uint64, fn func(Unapplied) error) *unappliedWalk {
	applied := store.Applied()
	return &unappliedWalk{epoch: applied.Epoch, number: applied.EntryNumber, committed: committed, pieces: slices.Clone(store.Staged()), fn: fn}
}

func (w *unappliedWalk) visit(re *raftpb.Entry) error {
	if re.GetType() != raftpb.EntryNormal || len(re.GetData()) == 0 {
		return nil
	}
	e, err := decodeEntry(re.GetData())
	if w.isAfterGap && e.kind != KindFence && (e.epoch > w.epoch || (e.epoch == w.epoch && e.number > w.number+1)) {
		w.epoch = e.epoch
		w.number = e.number - 1
		w.pieces = nil
	}
	switch {
	case err != nil:
		return err
	case e.kind == KindFence && e.epoch > w.epoch:
		w.epoch = e.epoch
		w.number = 0
		w.pieces = nil
	case e.kind == KindFence, !e.isNext(w.epoch, w.number, len(w.pieces)):
		return nil
	case e.kind == KindPiece:
		w.pieces = append(w.pieces, bytes.Clone(e.effects))
		return nil
	case e.kind == KindEnd:
		if e, err = joinPieces(w.pieces, e); err != nil {
			return err
		}
		w.number++
		w.pieces = nil
	default:
		w.number++
	}
	w.isAfterGap = false
	return w.fn(Unapplied{
		Index: re.GetIndex(), Epoch: e.epoch, Kind: e.kind, Committed: re.GetIndex() <= w.committed,
		Completes: e.id, Effects: e.effects, Others: e.others,
	})
}

// MakeSole durably makes the given member the group's only replica, by removing the other members. It commits the log
// up to and including the given index (last), and discards all later entries.
//
// It also makes the raft term greater than aboveTerm. This matters for the core group, whose term becomes the number of
// the next epoch. That number must exceed all earlier epochs.
//
// REQUIRES: the group is not open yet. None of the discarded entries was ever committed. The removed members never run
// again.
func (l *Log) MakeSole(member uint64, others []uint64, last, aboveTerm uint64) error {
	l.mu.Lock()
	term := max(l.hard.GetTerm(), aboveTerm) + 1
	l.mu.Unlock()
	// Promote the member first, in case it is a learner. The group must always have a voter.
	changes := []*raftpb.ConfChange{{Type: raftpb.ConfChangeAddNode.Enum(), NodeId: &member}}
	for _, id := range others {
		changes = append(changes, &raftpb.ConfChange{Type: raftpb.ConfChangeRemoveNode.Enum(), NodeId: &id})
	}
	m := &raftpb.Message{Term: &term, Vote: &member}
	for i, cc := range changes {
		cc.Context = forcedGuard.encode(nil)
		data, err := proto.Marshal(cc)
		if err != nil {
			return fmt.Errorf("group: cannot encode the configuration change that removes the other replicas: %w", err)
		}
		m.Entries = append(m.Entries, &raftpb.Entry{
			Index: proto.Uint64(last + uint64(i) + 1), Term: &term, Type: raftpb.EntryConfChange.Enum(), Data: data,
		})
	}
	m.Commit = proto.Uint64(last + uint64(len(changes)))
	change, _ := l.change(m)
	if err := l.logs.Write([]raftlog.Change{change}, true); err != nil {
		return fmt.Errorf("group: cannot write the raft log entries that remove the other replicas: %w", err)
	}
	l.stable(m)
	return nil
}

// possibleReplicas returns the members in the state's configuration, plus any that are added by unapplied entries. It
// returns ErrNoReplica if an unapplied entry removes the given member.
func (l *Log) possibleReplicas(store *mvcc.Store, member uint64) (map[uint64]bool, error) {
	row, err := store.ConfState()
	if err != nil {
		return nil, err
	}
	now, err := DecodeReplicas(row)
	if err != nil {
		return nil, err
	}
	all := map[uint64]bool{}
	for _, id := range slices.Concat(now.Voters, now.Learners) {
		all[id] = true
	}
	l.mu.Lock()
	applied := store.Applied().Index
	lower := applied + 1
	upper := l.last + 1
	// MakeSole must append its entries after the applied index, so check that the log reaches that index.
	err = l.checkAppliedLocked(applied)
	l.mu.Unlock()
	if err != nil {
		return nil, err
	}
	var entryErr error
	_, err = l.readEntries(lower, upper, func(e *raftpb.Entry) (done bool) {
		if e.GetType() != raftpb.EntryConfChange {
			return false
		}
		cc, guard, _, err := decodeConf(e)
		if err != nil {
			entryErr = fmt.Errorf("group: %w", err)
			return true
		}
		switch removes := cc.GetType() == raftpb.ConfChangeRemoveNode; {
		case removes && cc.GetNodeId() == member:
			entryErr = ErrNoReplica
		case removes && guard == forcedGuard:
			delete(all, cc.GetNodeId())
		case !removes:
			// This change adds a member and might have taken effect, so count the member as a possible replica.
			all[cc.GetNodeId()] = true
		}
		return entryErr != nil
	})
	return all, errors.Join(err, entryErr)
}
