package group

import (
	"encoding/binary"
	"fmt"
	"slices"

	"go.etcd.io/raft/v3/confchange"
	"go.etcd.io/raft/v3/raftpb"
	"go.etcd.io/raft/v3/tracker"
	"google.golang.org/protobuf/proto"

	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// ConfChange is the kind of a change to a group's raft configuration.
type ConfChange int

// The kinds of configuration change.
const (
	AddVoter ConfChange = iota
	AddLearner
	RemoveReplica
	// UpdateMember leaves the voters and learners unchanged. It only updates the member's description, which the core
	// group stores.
	UpdateMember
)

var confChangeTypes = map[ConfChange]raftpb.ConfChangeType{
	AddVoter: raftpb.ConfChangeAddNode, AddLearner: raftpb.ConfChangeAddLearnerNode,
	RemoveReplica: raftpb.ConfChangeRemoveNode, UpdateMember: raftpb.ConfChangeUpdateNode,
}

// ProposeConfChange proposes one configuration change. oldConf is the expected current configuration. memberRow
// describes the member, and is stored only in core.
//
// The change is silently lost if raft drops it, or if the configuration or the epoch changes first. The caller must
// check the result (Observer.Configured) and retry.
func (g *Group) ProposeConfChange(oldConf Replicas, kind ConfChange, member uint64, memberRow []byte) {
	g.post(func() {
		if !g.seq.begun {
			return
		}
		guard := confGuard{g.seq.epoch, oldConf.digest()}
		cc := &raftpb.ConfChange{Type: confChangeTypes[kind].Enum(), NodeId: &member, Context: guard.encode(memberRow)}
		if err := g.rn.ProposeConfChange(cc); err != nil {
			g.cfg.Logger.Debug("raft dropped a configuration change", "error", err)
		}
	})
}

// confGuard is the precondition of a configuration change. It makes a late or repeated change harmless.
type confGuard struct {
	// epoch is the epoch of the sequencer that proposed the change.
	epoch uint64
	// confDigest is the hash of the group's voters and learners before the configuration change.
	confDigest uint64
}

// encode encodes the guard and the member's description, for the Context field of a raftpb.ConfChange. The encoding is
// part of the log's format, and should not be changed:
//
//	epoch (8 bytes) | confDigest (8 bytes) | memberRow
func (c confGuard) encode(memberRow []byte) []byte {
	b := binary.BigEndian.AppendUint64(make([]byte, 0, 16+len(memberRow)), c.epoch)
	return append(binary.BigEndian.AppendUint64(b, c.confDigest), memberRow...)
}

func splitGuard(context []byte) (c confGuard, row []byte, err error) {
	if len(context) < 16 {
		return c, nil, errShortEntry
	}
	c.epoch = binary.BigEndian.Uint64(context)
	c.confDigest = binary.BigEndian.Uint64(context[8:])
	return c, context[16:], nil
}

// decodeConf decodes a configuration change. It also returns the change's precondition ([confGuard]), and the row that
// describes the member.
func decodeConf(e *raftpb.Entry) (cc *raftpb.ConfChange, guard confGuard, row []byte, err error) {
	cc = &raftpb.ConfChange{}
	if err = proto.Unmarshal(e.GetData(), cc); err == nil {
		guard, row, err = splitGuard(cc.GetContext())
	}
	if err != nil {
		return nil, guard, nil, fmt.Errorf("cannot decode the membership change in entry %d: %w", e.GetIndex(), err)
	}
	return cc, guard, row, nil
}

// configure applies a configuration change to the state, and waits for the loop to apply it to raft.
func (a *applier) configure(batch *mvcc.Batch, e *raftpb.Entry) error {
	if e.GetType() != raftpb.EntryConfChange {
		return fmt.Errorf("entry %d: unknown kind of configuration change; "+
			"a newer Pebbledash may have written the entry", e.GetIndex())
	}
	cc, guard, row, err := decodeConf(e)
	if err != nil {
		return err
	}
	forced := guard == forcedGuard
	if epoch, _, _ := batch.EpochPosition(); !forced && (guard.epoch != epoch || guard.confDigest != replicasOf(a.conf).digest()) {
		cc.NodeId = nil // tells raft to ignore the change
	} else if _, err := nextConf(a.conf, cc); err != nil {
		// Ignore the invalid change. Otherwise raft would panic, now and after every restart.
		a.g.cfg.Logger.Error("ignored an invalid configuration change", "index", e.GetIndex(), "error", err)
		cc.NodeId = nil
	}
	// A forced change that makes a member a voter (see [Log.MakeSole]) carries no details about the member. So leave
	// that member's row in the member table as it is.
	keepRow := forced && cc.GetType() != raftpb.ConfChangeRemoveNode
	if a.g.cfg.ID == mvcc.CoreGroup && cc.GetNodeId() != 0 && !keepRow {
		// NB: an empty row marks a member as removed.
		if cc.GetType() == raftpb.ConfChangeRemoveNode {
			row = nil
		}
		if err := batch.SetMember(cc.GetNodeId(), row); err != nil {
			return fmt.Errorf("cannot apply the membership change in entry %d: %w", e.GetIndex(), err)
		}
	}
	if a.conf, err = nextConf(a.conf, cc); err != nil {
		return fmt.Errorf("cannot apply the configuration change in entry %d: %w", e.GetIndex(), err)
	}
	conf := a.conf
	done := make(chan struct{})
	if err := a.g.inbox.call(func() { a.g.applyConfChange(cc, conf); close(done) }); err != nil {
		return err
	}
	select {
	case <-done:
	case <-a.g.stopped:
		return ErrStopped
	}
	stored, err := proto.Marshal(conf)
	if err != nil {
		return fmt.Errorf("cannot encode the membership that results from entry %d: %w", e.GetIndex(), err)
	}
	return batch.SetConfState(stored)
}

// nextConf applies cc to conf by raft's rules, and returns the new configuration.
func nextConf(conf *raftpb.ConfState, cc *raftpb.ConfChange) (*raftpb.ConfState, error) {
	c := confchange.Changer{Tracker: tracker.MakeProgressTracker(1, 0)}
	var err error
	if c.Tracker.Config, c.Tracker.Progress, err = confchange.Restore(c, conf); err != nil {
		return nil, fmt.Errorf("the current raft configuration is invalid: %w", err)
	}
	if c.Tracker.Config, _, err = c.Simple(cc.AsV2().Changes...); err != nil {
		return nil, fmt.Errorf("invalid configuration change: %w", err)
	}
	return c.Tracker.ConfState(), nil
}

// applyConfChange applies a committed configuration change to raft, and panics if the resulting configuration
// differs from conf. It runs on the group's loop.
func (g *Group) applyConfChange(cc *raftpb.ConfChange, conf *raftpb.ConfState) {
	if g.restoring > 0 {
		// Raft already uses the configuration of a newer snapshot, so skip this change.
		return
	}
	if err := conf.Equivalent(g.rn.ApplyConfChange(cc)); err != nil {
		panic(fmt.Sprintf("group: raft's membership differs from the state machine's membership: %v", err))
	}
	g.setConf(conf)
}

// isLastVoter reports whether the given member is the only voter left after this replica's removal from the group.
//
// For example, suppose that A is removed from the group {A, B}. Until B learns that the removal is committed, B needs
// A's vote to become the leader. So A must keep voting for B (testdata/last-voter.txt).
func (g *Group) isLastVoter(id uint64) bool {
	r := g.Replicas()
	if !slices.Equal(r.Voters, []uint64{id}) || r.Has(g.cfg.Replica) {
		return false
	}
	// The check below needs the complete log, so return false while log writes are pending. This is harmless, because
	// the other member will ask for our vote again.
	if g.rn.HasReady() || g.writing > 0 || g.restoring > 0 {
		return false
	}
	// The voter list is stale if the log has an unapplied configuration change, for example on a joining member.
	last, _ := g.cfg.Log.LastIndex()
	changed, err := g.cfg.Log.readEntries(g.rn.BasicStatus().Applied+1, last+1, func(e *raftpb.Entry) bool {
		return e.GetType() != raftpb.EntryNormal
	})
	return err == nil && !changed
}

func (g *Group) setConf(conf *raftpb.ConfState) {
	g.conf = conf
	replicas := replicasOf(conf)
	g.replicas.Store(&replicas)
	g.cfg.Log.setAlone(len(replicas.Voters)+len(replicas.Learners) == 1)
	g.setSole()
}
