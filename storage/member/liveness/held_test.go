package liveness

import (
	"bytes"
	"log/slog"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/member"
)

// reports holds what the members tell their operator.
type reports struct {
	mu         sync.Mutex // guards log
	log        bytes.Buffer
	registries []*prometheus.Registry
}

func (r *reports) Write(p []byte) (int, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.log.Write(p)
}

func (r *reports) logText() string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.log.String()
}

func (r *reports) attach(cfg *member.Config) {
	registry := prometheus.NewRegistry()
	r.registries = append(r.registries, registry)
	cfg.Registerer = registry
	cfg.Logger = slog.New(slog.NewTextHandler(r, nil))
}

// heldSeconds returns the resources whose writes were held back, and for how long.
func (r *reports) heldSeconds(t *testing.T) map[string]float64 {
	t.Helper()
	held := map[string]float64{}
	for _, registry := range r.registries {
		families, err := registry.Gather()
		require.NoError(t, err)
		for _, f := range families {
			for _, m := range f.GetMetric() {
				if seconds := m.GetCounter().GetValue(); f.GetName() == "pebbledash_member_held_writes_seconds_total" && seconds > 0 {
					held[m.GetLabel()[0].GetValue()] += seconds
				}
			}
		}
	}
	return held
}

var widgetStorm = load{writers: 200, valueBytes: 10_000, duration: 2 * time.Second}

func TestOperatorLearnsWhoseWritesAreHeld(t *testing.T) {
	r := new(reports)
	simulate(t, "widgets", setup{size: 3, prepare: r.attach}, func(c *cluster) {
		before := r.heldSeconds(c.t)
		c.compare(fewBytes, load{writers: 4, valueBytes: 1_000, duration: time.Second})
		require.Equal(c.t, before, r.heldSeconds(c.t), "the disk can carry this load")

		c.compare(fewBytes, widgetStorm)
		held := r.heldSeconds(c.t)
		require.Len(c.t, held, 1)
		require.Greater(c.t, held["widgets.example.com"], 1.0)
		require.Contains(c.t, r.logText(), "resource=widgets.example.com prefix=/registry/ group=core")
	})
}

func TestPacingCanBeTurnedOff(t *testing.T) {
	r := new(reports)
	prepare := func(cfg *member.Config) {
		r.attach(cfg)
		cfg.NoPacing = true
	}
	simulate(t, "widgets", setup{size: 3, prepare: prepare}, func(c *cluster) {
		ours, _ := c.compare(fewBytes, widgetStorm)
		require.Greater(c.t, ours.quietDelay, 400*time.Millisecond, "the storm's entries were kept small")
		require.Empty(c.t, r.heldSeconds(c.t))
	})
}

func TestRunningWritesAreLimited(t *testing.T) {
	const (
		limit    = 4
		writes   = 40
		syncTime = 100 * time.Millisecond
	)
	prepare := func(cfg *member.Config) { cfg.MaxRunningWrites = limit }
	simulate(t, "pods", setup{size: 3, prepare: prepare}, func(c *cluster) {
		c.slowDown(syncTime, c.all()...)
		began := now()
		for range writes {
			c.clients.Go(func() {
				_, err := c.put(c.members[c.leader()], pods, 100)
				assert.NoError(c.t, err)
			})
		}
		c.clients.Wait()
		require.GreaterOrEqual(c.t, now().Sub(began), writes/limit*syncTime)
	})
}
