package discovery

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/pebbledash/pebbledash/pkg/clock"
)

// silentWatcher stands for a server that never answers a watch.
type silentWatcher struct{ clientv3.Watcher }

func (silentWatcher) Watch(ctx context.Context, _ string, _ ...clientv3.OpOption) clientv3.WatchChan {
	<-ctx.Done()
	closed := make(chan clientv3.WatchResponse)
	close(closed)
	return closed
}

// A silent watch must not keep the member from reading the member list again.
func TestSilentWatch(t *testing.T) {
	now := clock.NewManual(time.Time{})
	s := &service{cfg: Config{Clock: now}, client: &clientv3.Client{Watcher: silentWatcher{}}}
	go func() {
		now.WaitForTimers(1)
		now.Advance(pollInterval)
	}()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	require.NoError(t, s.wait(ctx, 1))
}
