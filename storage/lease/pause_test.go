package lease

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/clock"
)

// TestPause pauses lease expiry. The pause must outlast a change of the primary. Afterwards each lease must have its
// full TTL.
func TestPause(t *testing.T) {
	clk := clock.NewManual(time.Unix(0, 0))
	le := New(Config{Clock: clk})
	le.Pause(true, 0)
	le.Promote(0)
	le.Granted(1, 5)
	le.Granted(2, 1000)
	clk.Advance(time.Hour)
	require.Empty(t, le.Expired(10))
	require.Empty(t, le.DueCheckpoints(10))
	_, planned := le.nextDeadline()
	require.False(t, planned)
	granted, left, err := le.TimeToLive(1)
	require.NoError(t, err)
	require.Equal(t, []int64{5, 5}, []int64{granted, left})

	le.Demote()
	le.Promote(0)
	clk.Advance(time.Hour)
	require.Empty(t, le.Expired(10))

	le.Pause(false, 2*time.Second)
	clk.Advance(6 * time.Second)
	require.Empty(t, le.Expired(10))
	le.Pause(false, 2*time.Second) // A second call changes nothing.
	clk.Advance(time.Second)
	require.Equal(t, []int64{1}, le.Expired(10))
}

// A lease whose revocation is in flight stays unrenewable after Pause.
func TestPauseDuringRevocation(t *testing.T) {
	clk := clock.NewManual(time.Unix(0, 0))
	le := New(Config{Clock: clk})
	le.Promote(0)
	le.Granted(1, 10)
	clk.Advance(time.Minute)
	require.Equal(t, []int64{1}, le.Expired(1))
	le.Pause(true, 0)
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	_, _, err := le.Renew(ctx, 1)
	require.ErrorIs(t, err, context.Canceled, "the renewal must wait for the revocation")
	_, left, err := le.TimeToLive(1)
	require.NoError(t, err)
	require.Zero(t, left)
}

// Resuming lease expiry normally restarts every lease's countdown. A lease that is being revoked must stay expired,
// because the revocation may yet commit.
func TestResumeDuringRevocation(t *testing.T) {
	clk := clock.NewManual(time.Unix(0, 0))
	le := New(Config{Clock: clk})
	le.Promote(0)
	le.Granted(1, 10)
	le.Granted(2, 11)
	clk.Advance(time.Minute)
	require.Equal(t, []int64{1, 2}, le.Expired(2))
	le.Pause(true, 0)
	le.RevokeFailed(2)
	le.Pause(false, 0)

	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	for id := range int64(2) {
		_, _, err := le.Renew(ctx, id+1)
		require.ErrorIs(t, err, context.Canceled, "the renewal of lease %d must wait for the revocation", id+1)
	}
	require.Equal(t, []int64{2}, le.Expired(2), "only the failed revocation is repeated")
	le.RevokeFailed(1)
	clk.Advance(defaultRetryInterval)
	require.Equal(t, []int64{1}, le.Expired(2))
}

// TestResumeDuringCheckpoint checks that pausing and resuming expiry does not make the lessor forget a checkpoint in
// flight. Such a checkpoint could commit later and shorten a renewed lease. So a renewal must wait for the checkpoint,
// and then ask for it to be cleared.
func TestResumeDuringCheckpoint(t *testing.T) {
	clk := clock.NewManual(time.Unix(0, 0))
	le := New(Config{Clock: clk})
	le.Promote(0)
	le.Granted(1, 1000)
	clk.Advance(defaultCheckpointInterval + checkpointGrain)
	due := le.DueCheckpoints(1)
	require.Len(t, due, 1)
	le.Pause(true, 0)
	le.Pause(false, 0)

	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	_, _, err := le.Renew(ctx, 1)
	require.ErrorIs(t, err, context.Canceled, "the renewal must wait for the checkpoint")
	require.True(t, le.IsCheckpointing(1))

	le.CheckpointDone(due, context.DeadlineExceeded)
	le.Pause(true, 0)
	le.Pause(false, 0)
	_, reset, err := le.Renew(ctx, 1)
	require.NoError(t, err)
	require.True(t, reset, "a checkpoint with an unknown outcome must be cleared")
}

// TestResumeDuringRenewal renews a lease while expiry is paused. Expiry resumes before the renewal has cleared the
// lease's old checkpoint. That checkpoint must not shorten the renewed lease.
func TestResumeDuringRenewal(t *testing.T) {
	clk := clock.NewManual(time.Unix(0, 0))
	le := New(Config{Clock: clk})
	le.Load(1, 600, 10)
	le.Promote(0)
	le.Pause(true, 0)
	_, reset, err := le.Renew(t.Context(), 1)
	require.NoError(t, err)
	require.True(t, reset)
	le.Pause(false, 0)
	le.Checkpointed(1, 0)

	clk.Advance(599 * time.Second)
	require.Empty(t, le.Expired(1))
	clk.Advance(time.Second)
	require.Equal(t, []int64{1}, le.Expired(1))
}

// A pending revocation is void after a new epoch, and after the lease's ID was reused.
func TestIsRevoking(t *testing.T) {
	for name, void := range map[string]func(*Lessor){
		"new epoch": func(le *Lessor) { le.Demote(); le.Promote(0) },
		"reused ID": func(le *Lessor) { le.Revoked(1); le.Granted(1, 10) },
	} {
		clk := clock.NewManual(time.Unix(0, 0))
		le := New(Config{Clock: clk})
		le.Promote(0)
		le.Granted(1, 10)
		clk.Advance(time.Minute)
		require.Equal(t, []int64{1}, le.Expired(1))
		require.True(t, le.IsRevoking(1))
		void(le)
		require.False(t, le.IsRevoking(1), name)
	}
}
