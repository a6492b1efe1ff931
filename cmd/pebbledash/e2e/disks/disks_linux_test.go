package disks

import (
	"context"
	"crypto/rand"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/pebbledash/pebbledash/pkg/testing/etcdclient"
	"github.com/pebbledash/pebbledash/pkg/testing/loopdisk"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

const (
	hangTimeout  = 2 * time.Minute
	pollInterval = 100 * time.Millisecond
	leaseKey     = "/registry/leases/kube-node-lease/n1"
)

func mount(t *testing.T) (folder, device string) {
	t.Helper()
	if os.Geteuid() != 0 {
		t.Skip("needs root")
	}
	folder = filepath.Join(t.TempDir(), "disk")
	device, err := loopdisk.Mount(folder, 1<<30)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, syscall.Unmount(folder, syscall.MNT_DETACH)) })
	return folder, device
}

// storm writes a resource as fast as the member takes it, until the result is called.
func storm(ctx context.Context, c *clientv3.Client, resource string) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var writers sync.WaitGroup
	for i := range 64 {
		writers.Go(func() {
			value := make([]byte, 16_000)
			for ctx.Err() == nil {
				_, _ = rand.Read(value)
				_, _ = c.Put(ctx, fmt.Sprint("/registry/", resource, "/default/", i), string(value)) // The storm may be refused.
			}
		})
	}
	return func() {
		cancel()
		writers.Wait()
	}
}

// metric returns the value of a series, or 0 if the member does not show it.
func metric(ctx context.Context, s *server.Server, series string) (value float64) {
	body, _ := server.Fetch(ctx, nil, s.Endpoint()+"/metrics")
	if m := regexp.MustCompile(`(?m)^` + regexp.QuoteMeta(series) + ` (\S+)$`).FindStringSubmatch(body); m != nil {
		value, _ = strconv.ParseFloat(m[1], 64)
	}
	return value
}

// With --wal-dir, leases and their watches go on while a frozen data disk has stopped a storm of events.
func TestFrozenDataDisk(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), hangTimeout)
	defer cancel()
	folder, _ := mount(t)
	s := server.Run(t, server.Config{
		Binary: server.PebbledashOnly(t).Path, DataDir: filepath.Join(folder, "data"), LogPath: filepath.Join(t.TempDir(), "log"),
		Args: []string{"--wal-dir=" + filepath.Join(t.TempDir(), "wal"), "--wal-disk-limits=500MB/s"},
	})
	require.InDelta(t, 500e6, metric(ctx, s, `pebbledash_headroom_limit_bytes{disk="wal",source="flag"}`), 0)
	c := etcdclient.New(t, clientv3.Config{}, s.Endpoint())
	first, err := c.Put(ctx, leaseKey, "before")
	require.NoError(t, err)
	changes := c.Watch(ctx, leaseKey, clientv3.WithRev(first.Header.Revision+1))

	func() {
		require.NoError(t, exec.Command("fsfreeze", "--freeze", folder).Run())
		// A process that waits for the disk cannot be killed, so thaw it in any case.
		defer func() { require.NoError(t, exec.Command("fsfreeze", "--unfreeze", folder).Run()) }()
		defer storm(ctx, etcdclient.New(t, clientv3.Config{}, s.Endpoint()), "events")()
		require.Eventually(t, func() bool {
			return metric(ctx, s, "pebbledash_member_debt_bytes") >= 16<<20 &&
				metric(ctx, s, `pebbledash_member_held_writes_seconds_total{resource="events"}`) > 0
		}, hangTimeout, pollInterval)
		for i := range 100 {
			_, err := c.Put(ctx, leaseKey, strconv.Itoa(i))
			require.NoError(t, err)
			change := <-changes
			require.Len(t, change.Events, 1)
			require.Equal(t, strconv.Itoa(i), string(change.Events[0].Kv.Value))
		}
	}()

	require.NoError(t, s.Kill())
	require.NoError(t, s.Restart(ctx))
	last, err := c.Get(ctx, leaseKey)
	require.NoError(t, err)
	require.Equal(t, "99", string(last.Kvs[0].Value))
}

// Without a flag, a member finds the limit of its disk, and names the custom resource that it holds back.
func TestLimitIsFound(t *testing.T) {
	t.Parallel()
	const bytesPerSecond = 3_000_000
	ctx, cancel := context.WithTimeout(t.Context(), hangTimeout)
	defer cancel()
	folder, device := mount(t)
	throttle, err := loopdisk.NewThrottle("disks-")
	if err != nil {
		t.Skip("needs a control group:", err)
	}
	t.Cleanup(func() { require.NoError(t, throttle.Remove()) })
	s := server.Run(t, server.Config{
		Binary: server.PebbledashOnly(t).Path, DataDir: filepath.Join(folder, "data"), LogPath: filepath.Join(t.TempDir(), "log"),
	})
	require.NoError(t, throttle.Attach(s.Pid()))
	require.NoError(t, throttle.Limit(device, bytesPerSecond, 0))
	defer func() { require.NoError(t, throttle.Limit(device, 0, 0)) }()

	c := etcdclient.New(t, clientv3.Config{}, s.Endpoint())
	defer storm(ctx, c, "example.com/widgets")()
	require.Eventually(t, func() bool {
		_, err := c.Put(ctx, leaseKey, "renewed")
		limit := metric(ctx, s, `pebbledash_headroom_limit_bytes{disk="data",source="measured"}`)
		return err == nil && limit > 0.7*bytesPerSecond && limit < 1.3*bytesPerSecond &&
			metric(ctx, s, `pebbledash_member_held_writes_seconds_total{resource="widgets.example.com"}`) > 0
	}, hangTimeout, pollInterval)
}
