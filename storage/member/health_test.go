package member_test

import (
	"context"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/route"
)

// failedChecks runs all checks, and returns the failures by name.
func failedChecks(t *testing.T, m *member.Member) map[string]string {
	t.Helper()
	wrong := map[string]string{}
	for _, c := range m.Checks() {
		if err := c.Run(t.Context()); err != nil {
			wrong[c.Name] = err.Error()
		}
	}
	return wrong
}

// smallDisk is a file system with a given number of free bytes.
type smallDisk struct {
	engine.FS
	left atomic.Uint64
}

func (d *smallDisk) GetDiskUsage(string) (vfs.DiskUsage, error) {
	return vfs.DiskUsage{AvailBytes: d.left.Load(), TotalBytes: 1 << 30}, nil
}

func TestHealthChecks(t *testing.T) { runWithBothRouteTables(t, testHealthChecks) }

func testHealthChecks(t *testing.T, routes *route.Table) {
	t.Helper()
	disk := &smallDisk{FS: engine.NewMem()}
	disk.left.Store(1 << 30)
	m := start(t, disk, routes)
	defer m.Close()
	var names []string
	for _, c := range m.Checks() {
		names = append(names, c.Name)
	}
	want := "group_core closed_revision disk repair"
	if routes != nil {
		want = "group_core group_events group_leases group_pods closed_revision disk repair"
	}
	require.Equal(t, want, strings.Join(names, " "))
	require.Empty(t, failedChecks(t, m))
	disk.left.Store(60 << 20)
	require.Equal(t, map[string]string{"disk": "the file system is almost full: 60 MiB of 1024 MiB are left"},
		failedChecks(t, m))
}

// jumpingClock is a clock that runs ahead of real time by an adjustable number of nanoseconds. Its timers use
// real time.
type jumpingClock struct {
	clock.Real
	ahead atomic.Int64
}

func (c *jumpingClock) Now() time.Time { return c.Real.Now().Add(time.Duration(c.ahead.Load())) }

func (c *jumpingClock) Since(t time.Time) time.Duration { return c.Now().Sub(t) }

// While the log's disk stalls, the member fails its disk check and logs a warning.
func TestStalledLogFailsDiskCheck(t *testing.T) {
	var stalls atomic.Bool
	met := make(chan struct{})
	release := make(chan struct{})
	meet := sync.OnceFunc(func() { close(met) })
	goOn := sync.OnceFunc(func() { close(release) })
	fs := engine.WrapFaulty(engine.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
		syncs := op.Kind == errorfs.OpFileSync || op.Kind == errorfs.OpFileSyncData || op.Kind == errorfs.OpFileSyncTo
		if syncs && stalls.Load() && strings.HasPrefix(op.Path, "data/raft/") {
			meet()
			<-release
		}
		return nil
	}))
	log := newLog(t)
	clk := &jumpingClock{}
	m := start(t, fs, nil, func(cfg *member.Config) {
		cfg.Logger = slog.New(log)
		cfg.Clock = clk
	})
	defer m.Close()
	defer goOn()
	stalls.Store(true)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	written := make(chan error, 1)
	go func() {
		_, err := m.Do(ctx, &evaluate.Put{Key: []byte("k")}, evaluate.TableVersion{})
		written <- err
	}()
	<-met
	clk.ahead.Add(int64(time.Minute))
	require.Eventually(t, func() bool {
		return strings.HasPrefix(failedChecks(t, m)["disk"], "a write to the raft log has been stalled for ") && log.count("disk is slow") > 0
	}, time.Minute, 10*time.Millisecond)
	stalls.Store(false)
	goOn()
	require.NoError(t, <-written)
	require.Eventually(t, func() bool { return len(failedChecks(t, m)) == 0 }, time.Minute, 10*time.Millisecond)
}

// While the disk hangs, a scrape of the metrics must still finish, and the metrics must show the hang.
func TestMetricsWhileDiskHangs(t *testing.T) {
	t.Parallel()
	var hangs atomic.Bool
	var manifestHangs atomic.Bool
	release := make(chan struct{})
	fs := engine.WrapFaulty(engine.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
		isManifest := strings.HasPrefix(op.Path, "data/state/MANIFEST")
		if hangs.Load() && op.Kind.ReadOrWrite() == errorfs.OpIsWrite && (isManifest || manifestHangs.Load()) {
			manifestHangs.Store(true)
			<-release
		}
		return nil
	}))
	reg := prometheus.NewRegistry()
	m := start(t, fs, nil, func(cfg *member.Config) { cfg.Registerer = reg })
	defer m.Close()
	var blocked sync.WaitGroup
	defer blocked.Wait()
	defer close(release)
	do(t, m, &evaluate.Put{Key: []byte("k")})
	hangs.Store(true)
	blocked.Go(func() { // A checkpoint flushes the memtable, which writes the manifest.
		if c, err := m.Checkpoint(t.Context()); err == nil {
			_ = c.Close()
		}
	})
	require.Eventually(t, manifestHangs.Load, time.Minute, time.Millisecond)
	blocked.Go(func() { _, _ = m.Do(t.Context(), &evaluate.Put{Key: []byte("k")}, evaluate.TableVersion{}) })

	require.Eventually(t, func() bool {
		families, _ := reg.Gather()
		return slices.ContainsFunc(families, func(f *dto.MetricFamily) bool {
			return f.GetName() == "pebbledash_member_log_write_running_seconds" && f.Metric[0].Gauge.GetValue() > 0
		})
	}, time.Minute, time.Millisecond)
}
