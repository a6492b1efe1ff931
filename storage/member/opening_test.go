package member_test

import (
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/member"
)

// If a member fails during Open, after its groups have started, the whole member stops.
func TestFailureWhileOpening(t *testing.T) {
	var broken atomic.Bool
	failed := make(chan error, 1)
	clk := &countingClock{}
	reg := &stepRegisterer{Registerer: prometheus.NewRegistry(), steps: map[string]func(){
		// This metric is registered before the groups start.
		"etcd_debugging_lease_granted_total": func() { broken.Store(true) },
		// This metric is registered after the groups start, and before the member's workers start.
		"etcd_server_has_leader": func() { require.Error(t, <-failed) },
	}}
	m, err := member.Open(t.Context(), member.Config{
		Dir: "data", Name: "a", InitialCluster: "a=http://127.0.0.1:2380", Clock: clk, Registerer: reg,
		FS: errorfs.Wrap(engine.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
			if broken.Load() && op.Kind.ReadOrWrite() == errorfs.OpIsWrite {
				return errorfs.ErrInjected
			}
			return nil
		})),
		Logger: slog.New(slog.DiscardHandler), Fatal: func(err error) { failed <- err },
	})
	require.NoError(t, err)
	require.Error(t, m.Close())
	require.Zero(t, clk.tickers.Load(), "a ticker was not stopped")
}

// A later start need not repeat --initial-cluster. If the flag describes a different cluster, the member logs a
// warning.
func TestOtherInitialCluster(t *testing.T) {
	fs := engine.NewMem()
	start := func(members string, presumed bool) string {
		var log strings.Builder
		m, err := member.Open(t.Context(), member.Config{
			Dir: "data", Name: "a", InitialCluster: members, InitialClusterIsDefault: presumed, FS: fs,
			Logger: slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelWarn})),
		})
		require.NoError(t, err)
		require.NoError(t, m.Close()) // Close first, so that the member has stopped logging.
		return log.String()
	}
	const warning = "does not match the cluster in the data directory"
	require.NotContains(t, start("a=http://127.0.0.1:2380", false), warning)
	require.NotContains(t, start("a=http://localhost:2380", true), warning)
	require.Contains(t, start("a=http://localhost:2380", false), warning)
}

// countingClock counts the tickers that were not stopped.
type countingClock struct {
	clock.Real
	tickers atomic.Int64
}

func (c *countingClock) NewTicker(d time.Duration) clock.Ticker {
	c.tickers.Add(1)
	return &countedTicker{Ticker: c.Real.NewTicker(d), c: c}
}

type countedTicker struct {
	clock.Ticker
	c *countingClock
}

func (t *countedTicker) Stop() {
	t.Ticker.Stop()
	t.c.tickers.Add(-1)
}

// stepRegisterer calls a function when a metric of a given name is registered.
type stepRegisterer struct {
	prometheus.Registerer
	steps map[string]func()
}

func (r *stepRegisterer) Register(c prometheus.Collector) error {
	descs := make(chan *prometheus.Desc, 100)
	c.Describe(descs)
	close(descs)
	for d := range descs {
		for name, step := range r.steps {
			if strings.Contains(d.String(), `"`+name+`"`) {
				step()
			}
		}
	}
	return r.Registerer.Register(c)
}

func (r *stepRegisterer) MustRegister(cs ...prometheus.Collector) {
	for _, c := range cs {
		if err := r.Register(c); err != nil {
			panic(err)
		}
	}
}
