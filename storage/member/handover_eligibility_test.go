package member_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/member"
)

// TestNoLeaderTransferToRestoringMember checks that a member that is receiving a snapshot does not become the leader.
// Neither MoveLeader nor a stopping leader may transfer the leadership to it.
func TestNoLeaderTransferToRestoringMember(t *testing.T) {
	simulate(t, testNoLeaderTransferToRestoringMember)
}

func testNoLeaderTransferToRestoringMember(t *testing.T) {
	fs, open := blockIncomingSnapshots()
	defer open()
	l := newLaggingCluster(t, fs, nil)
	leader := l.leader()
	require.NoError(t, l.laggingNode.open())
	l.eventually(func() bool { return l.laggingNode.log.count("receiving a snapshot") > 0 }, "no snapshot is sent")
	require.ErrorIs(t, leader.MoveLeader(t.Context(), l.laggingNode.id()), member.ErrUnhealthy)
	require.Equal(t, leader.id(), leader.Leader())
	leader.put("k", "written at once")

	other := l.nodes[0]
	if other == leader {
		other = l.nodes[1]
	}
	leader.close()
	l.eventually(func() bool { return other.Leader() == other.id() }, "the up-to-date member did not become the leader")
	require.Zero(t, leader.log.count("could not transfer leadership before stopping"))
	open()
	l.laggingNode.awaitReady()
	require.Equal(t, "written at once", l.laggingNode.get("k"))
	// Retry, because MoveLeader fails until the snapshot transfer to the lagging member has fully ended.
	l.eventually(func() bool { return other.MoveLeader(t.Context(), l.laggingNode.id()) == nil }, "the leadership did not move")
}
