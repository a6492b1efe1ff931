package group

import (
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/raft/v3/raftpb"
)

// TestInboxWakes checks which inputs wake the loop. During a log append, the loop wakes only for urgent inputs and for
// the end of the append.
func TestInboxWakes(t *testing.T) {
	in := inbox{wake: make(chan struct{}, 1)}
	var box inputs
	wakes := func() bool {
		select {
		case <-in.wake:
			box.reset()
			in.take(&box)
			return true
		default:
			return false
		}
	}
	request := func() error {
		return in.enqueue(false, func(l *inputs) error { l.proposals = append(l.proposals, &Proposal{}); return nil })
	}

	in.setAwaitsAppend(false)
	require.NoError(t, request())
	require.True(t, wakes())
	require.NoError(t, request(), "the loop is running, and may have checked the queue already")
	require.True(t, wakes())

	in.setAwaitsAppend(true)
	require.NoError(t, request())
	require.False(t, in.putApplied(appliedNote{epoch: 1, own: 1, evaluated: 1}))
	require.False(t, wakes())
	in.putStep(&raftpb.Message{})
	box.reset()
	require.False(t, in.takeRoutine(&box), "only the loop evaluates")
	in.take(&box)
	require.Len(t, box.proposals, 1)
	require.Len(t, box.applied, 1)

	for _, urgent := range []appliedNote{
		{fence: 1}, {epoch: 1, own: 1, evaluated: 1, calls: []appliedCall{{}}}, {epoch: 1, own: 1}, // a piece
	} {
		in.setAwaitsAppend(true)
		require.True(t, in.putApplied(urgent))
		box.reset()
		require.False(t, in.takeRoutine(&box))
		in.take(&box)
	}
	in.setAwaitsAppend(true)
	require.NoError(t, in.call(func() {}))
	require.True(t, wakes())
}
