package gateway

import (
	"crypto/rand"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/pebbledash/pebbledash/gateway/backuppb"
	"github.com/pebbledash/pebbledash/gateway/internal/service/servicetest"
	"github.com/pebbledash/pebbledash/gateway/internal/stall"
	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/evaluate"
)

// noTimerClock is a clock whose timers never fire.
type noTimerClock struct{ clock.Clock }

func (c noTimerClock) NewTimer(time.Duration) clock.Timer {
	return clock.NewManual(c.Now()).NewTimer(time.Hour)
}

// A backup or snapshot must fail at its time limit if the client reads too slowly. The member must then delete the
// backup's checkpoint.
func TestSlowBackupTimesOut(t *testing.T) {
	t.Parallel()
	const pause = stall.Credit * 9 / 10
	fs := engine.NewMem()
	m := servicetest.OpenMember(t, fs, nil)
	for i := range 72 {
		value := make([]byte, 1<<20)
		_, _ = rand.Read(value)
		_, err := m.Do(testContext(t), &evaluate.Put{Key: fmt.Append(nil, i), Value: value}, evaluate.TableVersion{})
		require.NoError(t, err)
	}
	manual := clock.NewManual(time.Unix(1, 0))
	// Disable timers, so that no single send can time out. This test is about the limit on the whole transfer, which
	// the server checks by reading the clock.
	_, addr := serve(t, Config{Clock: noTimerClock{manual}}, m)
	// Use a fixed flow-control window, so that the client does not read ahead.
	conn := dial(t, addr, grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithStaticStreamWindowSize(64<<10))

	t.Run("snapshot", func(t *testing.T) {
		stream, err := pb.NewMaintenanceClient(conn).Snapshot(t.Context(), &pb.SnapshotRequest{})
		for ; err == nil; manual.Advance(pause / 2) {
			// Pause half as long as for a backup, because the messages are half as large.
			_, err = stream.Recv()
		}
		require.ErrorContains(t, err, stall.ErrStalled.Error())
	})
	t.Run("backup", func(t *testing.T) {
		stream, err := backuppb.NewBackupClient(conn).Create(t.Context())
		for ; err == nil; manual.Advance(pause) {
			var r *backuppb.CreateResponse
			if r, err = stream.Recv(); r.GetFiles() != nil {
				_ = stream.Send(wantAll(r.GetFiles())) // If Send fails, the next Recv returns the error.
			}
		}
		require.ErrorContains(t, err, stall.ErrStalled.Error())
		left, err := fs.List("data/checkpoints")
		require.NoError(t, err)
		require.Empty(t, left)
	})
}

// wantAll returns a request for all announced files.
func wantAll(announced *backuppb.Files) *backuppb.CreateRequest {
	all := &backuppb.CreateRequest{}
	for i := range announced.Files {
		all.Wanted = append(all.Wanted, uint32(i))
	}
	return all
}
