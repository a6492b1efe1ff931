package sequencer

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/group"
)

// TestRest checks that Sequencer.Rest lets the requests in flight finish, and makes later requests wait.
func TestRest(t *testing.T) {
	for _, ends := range []bool{true, false} {
		r := newRig(t, engine.NewMem())
		defer r.stop()
		r.begin()
		r.gate.closed.Store(true)
		busy := r.async(put(keys[3], "busy"))
		r.await(func() bool { return r.gate.waiting.Load() > 0 })
		resumed := make(chan func(), 1)
		go func() {
			resume, err := r.Rest(context.Background())
			if err != nil {
				t.Error(err)
			}
			resumed <- resume
		}()
		r.await(r.inRound)
		require.Empty(t, resumed, "Rest returned while a request was in flight")
		r.gate.open()
		resume := <-resumed
		require.NoError(t, (<-busy).err)

		alone, multi := r.async(put(keys[3], "later")), r.async(everywhere("later"))
		r.await(func() bool { return r.queued() == 1 })
		require.Empty(t, alone)
		require.Empty(t, multi)
		if ends {
			r.Lead(0)
			require.ErrorIs(t, (<-alone).err, group.ErrNotSequencer)
			require.ErrorIs(t, (<-multi).err, group.ErrNotSequencer)
			resume()
			r.begin()
			r.must(everywhere("next"))
			continue
		}
		resume()
		require.NoError(t, (<-alone).err)
		require.NoError(t, (<-multi).err)
	}
}

// A cancelled call of Rest does not leave the groups paused.
func TestRestGivenUp(t *testing.T) {
	r := newRig(t, engine.NewMem())
	defer r.stop()
	_, err := r.Rest(t.Context())
	require.ErrorIs(t, err, group.ErrNotSequencer)
	r.begin()
	r.gate.closed.Store(true)
	busy := r.async(put(keys[3], "busy"))
	r.await(func() bool { return r.gate.waiting.Load() > 0 })
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	_, err = r.Rest(ctx)
	require.ErrorIs(t, err, context.Canceled)
	r.gate.open()
	require.NoError(t, (<-busy).err)
	r.must(everywhere("next"))
}
