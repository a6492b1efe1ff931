package sequencer

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/group"
)

// TestPause checks that Sequencer.Pause lets the requests in flight finish, and makes later requests wait.
func TestPause(t *testing.T) {
	for _, ends := range []bool{true, false} {
		r := newRig(t, engine.NewMem())
		defer r.stop()
		r.begin()
		r.gate.closed.Store(true)
		busy := r.async(put(keys[3], "busy"))
		r.await(func() bool { return r.gate.waiting.Load() > 0 })
		resumed := make(chan func(), 1)
		go func() {
			resume, err := r.Pause(context.Background())
			if err != nil {
				t.Error(err)
			}
			resumed <- resume
		}()
		r.await(r.inRound)
		require.Empty(t, resumed, "Pause returned while a request was in flight")
		r.gate.open()
		resume := <-resumed
		require.NoError(t, (<-busy).err)

		alone := r.async(put(keys[3], "later"))
		multi := r.async(putInAllGroups("later"))
		r.await(func() bool { return r.queued() == 1 })
		require.Empty(t, alone)
		require.Empty(t, multi)
		if ends {
			r.SetLeaderTerm(0)
			require.ErrorIs(t, (<-alone).err, group.ErrNotSequencer)
			require.ErrorIs(t, (<-multi).err, group.ErrNotSequencer)
			resume()
			r.begin()
			r.mustDo(putInAllGroups("next"))
			continue
		}
		resume()
		require.NoError(t, (<-alone).err)
		require.NoError(t, (<-multi).err)
		require.EqualValues(t, 1, r.counts.calls.Load(), "a pause is not a request")
		require.EqualValues(t, 1, r.counts.rounds.Load(), "a pause is not a batch of requests")
	}
}

// A cancelled call of Pause does not leave the groups paused.
func TestPauseCancelled(t *testing.T) {
	r := newRig(t, engine.NewMem())
	defer r.stop()
	_, err := r.Pause(t.Context())
	require.ErrorIs(t, err, group.ErrNotSequencer)
	r.begin()
	r.gate.closed.Store(true)
	busy := r.async(put(keys[3], "busy"))
	r.await(func() bool { return r.gate.waiting.Load() > 0 })
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	_, err = r.Pause(ctx)
	require.ErrorIs(t, err, context.Canceled)
	r.gate.open()
	require.NoError(t, (<-busy).err)
	r.mustDo(putInAllGroups("next"))
}
