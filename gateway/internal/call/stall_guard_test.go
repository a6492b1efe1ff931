package call

import (
	"log/slog"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"github.com/pebbledash/pebbledash/gateway/backuppb"
	"github.com/pebbledash/pebbledash/gateway/internal/memory"
	"github.com/pebbledash/pebbledash/gateway/internal/service/watchsvc"
	"github.com/pebbledash/pebbledash/gateway/internal/stall"
	"github.com/pebbledash/pebbledash/pkg/clock"
)

var _ watchsvc.InterceptedStream = (*serverStream)(nil)

// blockedStream is a stream whose SendMsg blocks until the test reads the message or closes the channel.
type blockedStream struct {
	grpc.ServerStream
	read chan struct{}
}

func (s blockedStream) SendMsg(any) error {
	<-s.read
	return nil
}

// A backup client reads nothing while it waits for its bucket, so a backup must outlast a longer pause than a list.
func TestStallBudgets(t *testing.T) {
	for method, budget := range map[string]time.Duration{
		pb.KV_RangeStream_FullMethodName:       time.Minute,
		pb.Maintenance_Snapshot_FullMethodName: time.Minute,
		backuppb.Backup_Create_FullMethodName:  5 * time.Minute,
		backuppb.Backup_Changes_FullMethodName: 5 * time.Minute,
	} {
		t.Run(method, func(t *testing.T) {
			manual := clock.NewManual(time.Unix(1, 0))
			client := blockedStream{read: make(chan struct{})}
			defer close(client.read)
			in := &Interceptor{cfg: Config{
				Claims: &Claims{budget: memory.NewBudget(1 << 20)},
				Stalls: stall.NewMonitor(slog.New(slog.DiscardHandler), manual, prometheus.NewCounter(prometheus.CounterOpts{})),
			}}
			stream := in.guardStream(method, client)
			// send sends a message, which the client reads after the pause unless the call has timed out.
			send := func(pause time.Duration) error {
				done := make(chan error, 1)
				go func() { done <- stream.SendMsg(nil) }()
				manual.WaitForTimers(1)
				manual.Advance(pause)
				if manual.Timers() > 0 {
					client.read <- struct{}{}
				}
				return <-done
			}
			for range 2 {
				require.NoError(t, send(budget-time.Second))
				for range 128 { // These are the chunks of the next part of an upload. They restore the budget.
					require.NoError(t, send(0))
				}
			}
			require.ErrorIs(t, send(budget), stall.ErrStalled)
		})
	}
}
