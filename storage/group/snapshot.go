package group

import (
	"fmt"
	"runtime"
	"slices"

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
	if err := g.cfg.Log.checkRemembered(in.Message); err != nil {
		in.Rows.Drop()
		g.cfg.Fatal(err)
		return
	}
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
			g.incoming = slices.Delete(g.incoming, i, i+1)
			g.setConf(m.GetSnapshot().GetMetadata().GetConfState())
			if g.restoring++; g.restoring > 1 {
				// An earlier snapshot is being restored, and log writes are queued until it is done. The new snapshot
				// will clear the log, so it must wait its turn behind those writes.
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
	// The snapshot lacks the versions that its sender has scrubbed. So start refusing reads below the snapshot's floor
	// before the snapshot becomes readable.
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
		f, ok := a.inflight.takeUpTo(applied.Epoch, applied.EntryNumber, len(a.g.cfg.Store.Staged()))
		if !ok {
			break
		}
		a.recordOwn(&note, f, applied.Index)
		Finish(f.waiting...)
	}
	a.report(note)
	a.g.post(func() { a.g.restored(m) })
	a.g.cfg.Observer.Configured()
	return nil
}

// checkRestored checks that the restored state has the index, term and replicas that meta declares. The state must
// match meta, because raft takes these values from meta now, but from the state after a restart.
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
		// Stop if another snapshot is next in the queue. Later log writes must wait for that snapshot, because raft
		// requires them to happen in order.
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
