package engine_test

import (
	"context"
	"log/slog"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/engine"
)

// messageWaiter is a slog.Handler that closes its channel when the expected message is first logged.
type messageWaiter struct {
	slog.Handler
	message string
	seen    chan struct{}
	once    *atomic.Bool
}

func (w messageWaiter) Enabled(context.Context, slog.Level) bool { return true }

func (w messageWaiter) Handle(_ context.Context, r slog.Record) error {
	if r.Message == w.message && w.once.CompareAndSwap(false, true) {
		close(w.seen)
	}
	return nil
}

// A slow file operation is reported while it is still running, both for write-ahead logs and for tables.
func TestSlowDisk(t *testing.T) {
	for name, suffix := range map[string]string{"log": ".log", "state": ".sst"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel() // The subtests spend most of their time waiting.
			seen := make(chan struct{})
			var slow, met atomic.Bool
			fs := engine.WrapFaulty(engine.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
				syncs := op.Kind == errorfs.OpFileSync || op.Kind == errorfs.OpFileSyncData || op.Kind == errorfs.OpFileSyncTo
				if syncs && slow.Load() && strings.HasSuffix(op.Path, suffix) && met.CompareAndSwap(false, true) {
					<-seen
				}
				return nil
			}))
			stalls := &engine.Stalls{}
			db, err := engine.Open(engine.Config{
				Dir: "db", FS: fs, EnableWAL: name == "log", CacheBytes: 1 << 20, MemTableBytes: 1 << 20, Stalls: stalls,
				Logger: slog.New(messageWaiter{slog.DiscardHandler, "disk is slow", seen, new(atomic.Bool)}),
				Fatal:  func(err error) { t.Error(err) },
			})
			require.NoError(t, err)
			slow.Store(true)
			how := engine.NoSync
			if name == "log" {
				how = engine.Sync
			}
			require.NoError(t, db.Set(engine.AppendVersion([]byte("k"), 1, 0), nil, how))
			require.NoError(t, db.Flush())
			<-seen
			reg := prometheus.NewPedanticRegistry()
			reg.MustRegister(collector{engine.NewCollector(), db, stalls})
			families, err := reg.Gather()
			require.NoError(t, err)
			i := slices.IndexFunc(families, func(f *dto.MetricFamily) bool {
				return f.GetName() == "pebbledash_engine_slow_disk_operations_total"
			})
			require.Positive(t, families[i].GetMetric()[0].GetCounter().GetValue())
			require.NoError(t, db.Close())
		})
	}
}
