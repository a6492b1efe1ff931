package group

import (
	"runtime"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/pebbledash/pebbledash/storage/engine"
)

// members returns the members' rows that are stored in core.
func (r *replica) members(t *testing.T) map[uint64]string {
	t.Helper()
	rows := map[uint64]string{}
	require.NoError(t, r.store.Members(func(id uint64, row []byte) { rows[id] = string(row) }))
	return rows
}

// conf returns the configuration that is stored.
func (r *replica) conf(t *testing.T) Replicas {
	t.Helper()
	row, err := r.store.ConfState()
	require.NoError(t, err)
	conf := &raftpb.ConfState{}
	require.NoError(t, proto.Unmarshal(row, conf))
	return Replicas{conf.GetVoters(), conf.GetLearners()}
}

// change proposes a configuration change and waits until all proposed entries are applied.
func (r *replica) change(t *testing.T, from Replicas, change ConfChange, member uint64, row string) {
	t.Helper()
	before := r.AppliedIndex()
	r.waitRaftApplied(t, before)
	r.ProposeConfChange(from, change, member, []byte(row))
	r.waitRaftApplied(t, before+1)
}

// waitRaftApplied waits until raft knows that the given index is applied. Waiting for AppliedIndex is not
// enough, because raft is told only after AppliedIndex has advanced. Until then, raft considers a configuration
// change at that index unapplied, and ignores the next one.
func (r *replica) waitRaftApplied(t *testing.T, index uint64) {
	t.Helper()
	for applied := uint64(0); applied < index; {
		r.inLoop(t, func() { applied = r.rn.BasicStatus().Applied })
	}
}

// TestConsecutiveConfChanges: once a configuration change is applied, raft accepts the next one.
func TestConsecutiveConfChanges(t *testing.T) {
	r := startReplica(t, engine.NewMem())
	defer r.stop(t)
	held := make(chan func(), 1)
	r.inLoop(t, func() {
		seq := r.cfg.Observer.(*testSequencer)
		seq.applied = func(uint64) {
			seq.applied = nil
			held <- r.block(t)
		}
	})
	r.ProposeConfChange(r.Replicas(), UpdateMember, 1, []byte("first"))
	release := <-held
	first := r.AppliedIndex()
	for noted := false; !noted; runtime.Gosched() {
		r.inbox.mu.Lock()
		noted = len(r.inbox.box.applied) > 0
		r.inbox.mu.Unlock()
	}
	r.ProposeConfChange(r.Replicas(), UpdateMember, 1, []byte("second"))
	release()
	for r.AppliedIndex() == first {
		runtime.Gosched()
	}
	require.Equal(t, map[uint64]string{1: "second"}, r.members(t))
}

// TestConfChange adds a learner that never answers. The state must store the new configuration and the learner's
// metadata.
func TestConfChange(t *testing.T) {
	fs := engine.NewMem()
	r := startReplica(t, fs)
	alone := Replicas{Voters: []uint64{1}}
	require.True(t, alone.Equal(r.Replicas()))
	r.change(t, alone, AddLearner, 2, "two")
	require.True(t, r.IsSoleVoter(), "a learner has no vote")
	require.False(t, r.IsLearner())
	check := func() {
		require.Equal(t, Replicas{[]uint64{1}, []uint64{2}}, r.conf(t))
		require.Equal(t, r.conf(t), r.Replicas())
		require.Equal(t, map[uint64]string{2: "two"}, r.members(t))
	}
	check()
	r.do(t, put("a", 1))
	require.NoError(t, r.files.state.Flush())
	r.stop(t)
	r = startReplica(t, fs)
	check()
	r.do(t, put("a", 2))

	r.change(t, r.Replicas(), UpdateMember, 1, "one")
	require.Equal(t, map[uint64]string{1: "one", 2: "two"}, r.members(t))
	require.Equal(t, Replicas{[]uint64{1}, []uint64{2}}, r.conf(t))
	// The row of a removed member becomes empty, even if the proposal carries a value for it ("gone").
	r.change(t, r.Replicas(), RemoveReplica, 2, "gone")
	require.Equal(t, map[uint64]string{1: "one", 2: ""}, r.members(t))
	require.True(t, alone.Equal(r.Replicas()))

	// Once the group has a second voter that never answers, the epoch cannot be confirmed.
	r.change(t, r.Replicas(), AddVoter, 3, "three")
	require.False(t, r.IsSoleVoter())
	answered := make(chan error, 1)
	go func() { answered <- r.confirm() }()
	for r.inbox.pendingReads.Load() == 0 {
		r.inLoop(t, func() {})
	}
	unanswered := make(chan error, 1)
	go func() {
		_, err := r.Do(t.Context(), noopTxn("a"))
		unanswered <- err
	}()
	for r.inbox.pendingReads.Load() < 2 {
		r.inLoop(t, func() {})
	}
	r.stop(t)
	require.ErrorIs(t, <-answered, ErrStopped)
	require.ErrorIs(t, <-unanswered, ErrStopped)
}

// TestStaleConfChangeHasNoEffect checks that a configuration change has no effect if it was made in another epoch, or
// is based on another configuration.
func TestStaleConfChangeHasNoEffect(t *testing.T) {
	r := startReplica(t, engine.NewMem())
	defer r.stop(t)
	alone := r.Replicas()
	r.change(t, alone, AddLearner, 2, "two")
	now := Replicas{[]uint64{1}, []uint64{2}}
	epoch := r.store.Applied().Epoch

	unmoved := func() {
		t.Helper()
		require.Equal(t, now, r.conf(t))
		require.Equal(t, now, r.Replicas())
		require.Equal(t, map[uint64]string{2: "two"}, r.members(t))
	}
	for _, from := range []Replicas{
		alone,
		{},
		{Voters: []uint64{1, 2}},
		{Learners: []uint64{1, 2}},
		{Voters: []uint64{2}, Learners: []uint64{1}},
		{Voters: []uint64{1}, Learners: []uint64{2, 3}},
	} {
		r.change(t, from, AddLearner, 3, "three")
		unmoved()
		r.change(t, from, RemoveReplica, 2, "")
		unmoved()
		r.change(t, from, UpdateMember, 2, "other")
		unmoved()
	}
	for _, wrong := range []uint64{0, epoch - 1, epoch + 1} {
		before := r.AppliedIndex()
		r.inLoop(t, func() {
			guard := confGuard{wrong, now.digest()}
			require.NoError(t, r.rn.ProposeConfChange(&raftpb.ConfChange{
				Type: raftpb.ConfChangeAddLearnerNode.Enum(), NodeId: proto.Uint64(3), Context: guard.encode([]byte("three")),
			}))
		})
		for r.AppliedIndex() == before {
			runtime.Gosched()
		}
		unmoved()
	}
	// A valid change still has an effect.
	r.change(t, now, RemoveReplica, 2, "")
	require.True(t, alone.Equal(r.Replicas()))

	// Only the sequencer proposes changes.
	r.End()
	r.ProposeConfChange(alone, AddLearner, 4, []byte("four"))
	r.inLoop(t, func() {})
	require.True(t, alone.Equal(r.Replicas()))
	last, err := r.log.LastIndex()
	require.NoError(t, err)
	require.Equal(t, r.AppliedIndex(), last)
}

// TestUnreadableConfChange commits configuration changes that this version cannot decode.
func TestUnreadableConfChange(t *testing.T) {
	for name, c := range map[string]struct {
		change raftpb.ConfChangeI
		want   string
	}{
		"no guard": {&raftpb.ConfChange{Type: raftpb.ConfChangeAddLearnerNode.Enum(), NodeId: proto.Uint64(2)}, "the raft entry is too short"},
		"a half guard": {&raftpb.ConfChange{
			Type: raftpb.ConfChangeAddLearnerNode.Enum(), NodeId: proto.Uint64(2), Context: make([]byte, 15),
		}, "the raft entry is too short"},
		"a joint change": {&raftpb.ConfChangeV2{Changes: []*raftpb.ConfChangeSingle{{
			Type: raftpb.ConfChangeAddLearnerNode.Enum(), NodeId: proto.Uint64(2),
		}}}, "a newer Pebbledash may have written the entry"},
	} {
		t.Run(name, func(t *testing.T) {
			r := startReplica(t, engine.NewMem())
			index := r.AppliedIndex()
			r.inLoop(t, func() { require.NoError(t, r.rn.ProposeConfChange(c.change)) })
			require.ErrorContains(t, <-r.fatal, c.want)
			require.Equal(t, index, r.store.Applied().Index)
			r.Stop()
			r.writer.Close()
			r.files.close(t)
		})
	}
}

// TestConfGuardEncodingIsStable pins the encoding of confGuard, which is part of the log's format.
func TestConfGuardEncodingIsStable(t *testing.T) {
	guard := confGuard{0x0102, Replicas{[]uint64{1, 2}, []uint64{3}}.digest()}
	data := guard.encode([]byte("row"))
	require.Equal(t, "\x00\x00\x00\x00\x00\x00\x01\x02\x56\x04\x9a\x04\x98\xe1\x4b\x05row", string(data))
	got, row, err := splitGuard(data)
	require.NoError(t, err)
	require.Equal(t, guard, got)
	require.Equal(t, "row", string(row))
	require.NotEqual(t, guard.confDigest, Replicas{[]uint64{1}, []uint64{2, 3}}.digest())
	require.NotEqual(t, guard.confDigest, Replicas{Voters: []uint64{1, 2, 3}}.digest())
}

func TestReplicasSet(t *testing.T) {
	r := Replicas{[]uint64{1, 2}, []uint64{3}}
	require.Equal(t, Replicas{[]uint64{1}, []uint64{3}}, r.Without(2))
	require.Equal(t, Replicas{[]uint64{1, 2}, []uint64{}}, r.Without(3))
	require.True(t, r.Equal(r.Without(4)))
	require.Equal(t, []bool{true, true, false}, []bool{r.Has(1), r.Has(3), r.Has(4)})
	require.False(t, r.Equal(r.Without(3)))
}

// TestStopDuringConfChange stops a replica while the applier is waiting for the loop. The stop must not be reported as
// a fatal error.
func TestStopDuringConfChange(t *testing.T) {
	r := startReplica(t, engine.NewMem())
	before := r.store.Applied()
	release := r.block(t)
	guard := confGuard{before.Epoch, r.Replicas().digest()}
	data, err := proto.Marshal(&raftpb.ConfChange{
		Type: raftpb.ConfChangeAddLearnerNode.Enum(), NodeId: proto.Uint64(2), Context: guard.encode(nil),
	})
	require.NoError(t, err)
	r.applier.submit(task{m: &raftpb.Message{
		Entries: []*raftpb.Entry{{
			Index: proto.Uint64(before.Index + 1), Term: proto.Uint64(2), Type: raftpb.EntryConfChange.Enum(), Data: data,
		}},
		Responses: []*raftpb.Message{{}},
	}})
	// Wait until the applier has sent its request to the loop. Then stop the loop before it answers.
	<-r.inbox.wake
	r.once.Do(func() { close(r.Group.stop) })
	release()
	r.stop(t) // Fails the test if Fatal was called.
	require.Equal(t, before, r.store.Applied())
}
