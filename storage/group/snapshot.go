package group

import (
	"fmt"
	"runtime"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
)

// Rows holds the database rows of a received snapshot until they replace the group's state.
type Rows interface {
	// Floor returns the lowest revision at which the rows can be read. Older versions may be missing because of a
	// compaction.
	Floor() int64
	// Commit durably replaces the group's state with the rows.
	Commit() error
	// Drop discards the rows. It may be called after Commit.
	Drop()
}

// Incoming is a raft snapshot received from another member.
type Incoming struct {
	// Message is raft's MsgSnap. Its metadata describes the received state, which is in Incoming.Rows.
	Message *raftpb.Message
	Rows    Rows
}

// snapshotSource returns the metadata for a snapshot of the applied state. The snapshot that is eventually sent may be
// newer. snapshotSource runs on the loop.
func (g *Group) snapshotSource() (index, term uint64, conf *raftpb.ConfState) {
	index = g.applier.index.Load()
	term, err := g.cfg.Log.Term(index)
	if err != nil {
		return 0, 0, nil
	}
	return index, term, g.conf
}

// handleReadError returns the error that raft should see when the log is unreadable at index. It runs on the loop.
func (g *Group) handleReadError(index uint64, err error) error {
	if index > g.rn.BasicStatus().Applied {
		// The error is fatal, because this replica has yet to apply the unreadable entry.
		g.cfg.Fatal(err)
		runtime.Goexit()
	}
	// This replica has already applied the unreadable entry, so only a lagging follower can need it. Return
	// ErrCompacted, which makes raft send that follower a snapshot instead. Raft panics on any other error.
	g.cfg.Logger.Error("cannot read old raft log entries; members that need them will get a snapshot instead", "index", index, "error", err)
	return raft.ErrCompacted
}

// StepSnapshot passes a snapshot from another member to the group. The group takes ownership of in.Rows.
func (g *Group) StepSnapshot(in *Incoming) {
	err := g.inbox.call(func() {
		g.incoming = append(g.incoming, in)
		g.step(in.Message)
		g.handleReady()
		// If a snapshot is still in g.incoming, raft has rejected it as stale.
		for _, in := range g.incoming {
			in.Rows.Drop()
		}
		g.incoming = g.incoming[:0]
	})
	if err != nil {
		in.Rows.Drop()
	}
}

// restore passes a received snapshot to the group's [applier], which installs it. m is raft's request to install that
// snapshot.
func (g *Group) restore(m *raftpb.Message) {
	index := m.GetSnapshot().GetMetadata().GetIndex()
	for i, in := range g.incoming {
		if in.Message.GetSnapshot().GetMetadata().GetIndex() == index {
			g.incoming = append(g.incoming[:i], g.incoming[i+1:]...)
			g.setConf(m.GetSnapshot().GetMetadata().GetConfState())
			if g.restoring++; g.restoring > 1 {
				// An earlier snapshot is being restored, and log writes are queued until it is done. Queue this
				// snapshot's log reset behind those writes, to preserve their order.
				g.deferredAppends = append(g.deferredAppends, m)
			}
			g.counts.restoring.Add(1)
			g.applier.submit(task{m, in})
			return
		}
	}
	panic(fmt.Sprintf("group: raft asked to restore a snapshot at index %d that was never received", index))
}

// restore replaces the group's state with a snapshot's rows, and then asks the loop to reset the raft log. A crash in
// between leaves the state ahead of the log (see log_restart.go).
func (a *applier) restore(m *raftpb.Message, in *Incoming) error {
	// The snapshot lacks the versions that its sender has scrubbed. Start refusing reads at those old revisions before
	// the snapshot becomes readable.
	a.g.cfg.Observer.Restoring(in.Rows.Floor())
	err := in.Rows.Commit()
	in.Rows.Drop()
	if err != nil {
		return fmt.Errorf("snapshot: %w", err)
	}
	if err := a.checkRestored(m.GetSnapshot().GetMetadata()); err != nil {
		return err
	}
	a.conf = m.GetSnapshot().GetMetadata().GetConfState()
	applied := a.g.cfg.Store.Applied()
	a.index.Store(applied.Index)
	a.g.cfg.Log.setApplied(applied.Index)
	a.g.cfg.Observer.Restored(applied)
	a.g.cfg.Line.Restored(a.g.cfg.ID, applied)
	note := appliedNote{term: applied.Term, fence: applied.Epoch, completed: applied.Completed, epoch: applied.Epoch}
	for {
		f, ok := a.flight.takeUpTo(applied.Epoch, applied.Number, len(a.g.cfg.Store.Staged()))
		if !ok {
			break
		}
		Finish(f.waiting...)
		note.own++
		if f.evaluated {
			note.evaluated++
		}
		if f.applied != nil {
			note.calls = append(note.calls, appliedCall{f.applied, applied.Index})
		}
	}
	_ = a.g.inbox.apply(note)
	a.g.post(func() { a.g.restored(m) })
	a.g.cfg.Observer.Configured()
	return nil
}

// checkRestored checks that the restored state has the index, term and replicas that meta declares. They must agree,
// because raft uses the values in meta now, but loads them from the state after a restart.
func (a *applier) checkRestored(meta *raftpb.SnapshotMetadata) error {
	row, err := a.g.cfg.Store.ConfState()
	if err != nil {
		return err
	}
	replicas, err := DecodeReplicas(row)
	if err != nil {
		return err
	}
	applied := a.g.cfg.Store.Applied()
	if applied.Index != meta.GetIndex() || applied.Term != meta.GetTerm() || !replicas.Equal(replicasOf(meta.GetConfState())) {
		return fmt.Errorf("the restored state does not match the snapshot's metadata: "+
			"got index %d, term %d, replicas %+v, want %v",
			applied.Index, applied.Term, replicas, meta)
	}
	return nil
}

// restored is called once the snapshot in m has replaced the state. It resets the raft log to begin after the snapshot.
// Then it starts the log writes that were held back during the restore.
func (g *Group) restored(m *raftpb.Message) {
	if len(m.GetEntries()) > 0 {
		g.appending++
	}
	g.write(m)
	g.counts.restoring.Add(-1)
	g.counts.restored.Add(1)
	g.restoring--
	for len(g.deferredAppends) > 0 {
		next := g.deferredAppends[0]
		g.deferredAppends = g.deferredAppends[1:]
		// Stop if another snapshot is next in the queue. The writes behind it must wait, because raft requires log
		// writes to happen in order.
		if next.Snapshot != nil {
			// This function runs again once that snapshot is installed.
			return
		}
		g.log(next)
	}
	g.deferredAppends = nil
}

// SnapshotSent tells raft whether a snapshot reached a member.
func (g *Group) SnapshotSent(to uint64, ok bool) {
	if ok {
		g.counts.snapshotsSent.Add(1)
	}
	g.post(func() {
		status := raft.SnapshotFinish
		if !ok {
			status = raft.SnapshotFailure
		}
		g.rn.ReportSnapshot(to, status)
	})
}

// RequestLeadership asks the leader to transfer leadership to this replica. If leaderGone is set or no leader is known,
// the replica campaigns at once, unless it is already a candidate.
func (g *Group) RequestLeadership(leaderGone bool) {
	g.post(func() {
		s := g.rn.BasicStatus()
		switch {
		case s.Lead == g.cfg.Replica:
		case leaderGone || s.Lead == raft.None:
			// Campaign as if leadership had been transferred, to bypass the pre-vote and the leader lease.
			g.step(&raftpb.Message{
				Type: raftpb.MsgTimeoutNow.Enum(), From: &g.cfg.Replica, To: &g.cfg.Replica, Term: s.Term,
			})
		default:
			g.rn.TransferLeader(g.cfg.Replica)
		}
	})
}

// TransferLeadership hands leadership to the given member, if this replica leads and the member is nearly up to date.
func (g *Group) TransferLeadership(to uint64) {
	g.post(func() {
		if g.role == raft.StateLeader && g.isNearlyCaughtUp(to) {
			g.rn.TransferLeader(to)
		}
	})
}

// ReportMemberDown tells the group that a member is down, so that an election need not wait for the election timeout.
// If campaign is set and the group is left without a leader, this replica campaigns at once.
func (g *Group) ReportMemberDown(member uint64, campaign bool) {
	g.post(func() {
		// This makes the raft leader send the member only one message at a time.
		g.rn.ReportUnreachable(member)
		if g.rn.BasicStatus().LeadTransferee == member {
			// We were transferring leadership to the member that is down. Raft drops proposals meanwhile, so cancel the
			// transfer by naming ourselves as the target.
			g.rn.TransferLeader(g.cfg.Replica)
		}
		if s := g.rn.BasicStatus(); s.Lead != member && s.Lead != raft.None {
			return
		}
		if err := g.rn.ForgetLeader(); err != nil {
			g.cfg.Logger.Debug("could not make raft forget the unreachable leader", "error", err)
		}
		if campaign {
			if err := g.rn.Campaign(); err != nil {
				g.cfg.Logger.Debug("could not start an election", "error", err)
			}
		}
	})
}

// Progress is a leader's view of another replica.
type Progress struct {
	// Leads is false if the local replica is not the leader. The other fields are then meaningless.
	Leads bool
	// Match is the index of the last entry that the other replica is known to have.
	Match uint64
	// Last is the index of the last entry in the local log.
	Last uint64
	// Active is set if the other replica has answered within an election timeout.
	Active bool
}

// Progress passes fn a map of all replicas' progress. The map is empty unless this replica is the leader. The call to
// fn runs on the group's loop.
func (g *Group) Progress(fn func(map[uint64]Progress)) error {
	return g.inbox.call(func() {
		out := map[uint64]Progress{}
		if s := g.rn.Status(); s.RaftState == raft.StateLeader {
			last, _ := g.cfg.Log.LastIndex()
			for id, p := range s.Progress {
				out[id] = Progress{Leads: true, Match: p.Match, Last: max(last, p.Match), Active: p.RecentActive}
			}
		}
		fn(out)
	})
}
