//go:build unix

package paused

import (
	"context"
	"fmt"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/testing/etcdclient"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// suspend stops all members for the given time.
func suspend(t *testing.T, members []*server.Server, d time.Duration) {
	t.Helper()
	for _, m := range members {
		require.NoError(t, m.Signal(syscall.SIGSTOP))
	}
	<-clock.Real{}.After(d)
	for _, m := range members {
		require.NoError(t, m.Signal(syscall.SIGCONT))
	}
}

func TestLeasesOutlastPause(t *testing.T) {
	binary := server.Program(t)
	if binary.Target == server.Etcd {
		t.Skip("etcd counts the time of a pause")
	}
	for _, n := range []int{1, 3} {
		t.Run(fmt.Sprint(n, " members"), func(t *testing.T) {
			t.Parallel()
			members := server.RunCluster(t, server.Config{Binary: binary.Path}, n)
			client := etcdclient.New(t, clientv3.Config{}, members[0].Endpoint())
			ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
			defer cancel()

			const pause = 4 * time.Second
			began := clock.Real{}.Now()
			long, err := client.Grant(ctx, 200)
			require.NoError(t, err)
			suspend(t, members, pause)
			left, err := client.TimeToLive(ctx, long.ID)
			require.NoError(t, err)
			running := clock.Real{}.Since(began) - pause
			// Half a second of the pause counts, and the answer is rounded down.
			require.LessOrEqual(t, float64(long.TTL-left.TTL), running.Seconds()+1.5)

			// A lease expires even if the members run only for moments.
			short, err := client.Grant(ctx, 2)
			require.NoError(t, err)
			for left.TTL != -1 {
				suspend(t, members, 600*time.Millisecond)
				<-clock.Real{}.After(100 * time.Millisecond)
				left, err = client.TimeToLive(ctx, short.ID)
				require.NoError(t, err)
			}
		})
	}
}
