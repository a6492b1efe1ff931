package controlplanes

import (
	"context"
	"log/slog"
	"time"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/route"
)

const (
	// checkInterval is the shortest time between two measurements.
	checkInterval = time.Second
	// pauseFactor limits the cost of measuring: the pause after a measurement is this many times as long as it took.
	pauseFactor = 20
	// ratePeriod is the shortest period over which a rate is measured.
	ratePeriod = 10 * time.Second
	// retryDelay is the pause after a failed measurement.
	retryDelay = time.Minute
)

// Source is the part of *member.Member that a Meter measures.
type Source interface {
	Bytes() int64
	Compacted() int64
	CompactWait(ctx context.Context, rev int64) error
	DiscoverPlanes(ctx context.Context) error
	EachSize(ctx context.Context, fn func(key []byte, bytes int64)) error
}

// Run measures the store at once, and again after compactions, raft snapshots and new control planes, until ctx is
// done.
func (m *Meter) Run(ctx context.Context, source Source, clk clock.Clock, logger *slog.Logger) {
	measuredCompaction := int64(0)
	measuredVersion := int64(-1)
	for sampled := clk.Now(); ; {
		if period := clk.Since(sampled); period >= ratePeriod {
			sampled = clk.Now()
			m.updateRates(period)
		}
		pause := checkInterval
		compacted := source.Compacted()
		version := m.planes.Version()
		missed := m.missedEvents.Swap(false)
		if missed || compacted != measuredCompaction || version != measuredVersion {
			var err error
			if missed {
				err = source.DiscoverPlanes(ctx)
			}
			if err == nil && measuredVersion >= 0 { // Quotas need a first measurement soon, even a high one.
				measuredCompaction = compacted
				err = source.CompactWait(ctx, compacted)
			}
			began := clk.Now()
			if err == nil {
				measuredVersion = version
				err = m.measure(ctx, source)
			}
			pause = max(pause, pauseFactor*clk.Since(began))
			if err != nil && ctx.Err() == nil {
				logger.Warn("cannot measure the size of the control planes", "error", err)
				m.missedEvents.Store(true)
				pause = max(pause, retryDelay)
			}
		}
		if clock.Sleep(ctx, clk, pause) != nil {
			return
		}
	}
}

func (m *Meter) updateRates(period time.Duration) {
	for _, a := range m.accounts() {
		requests := a.requests.Load()
		a.requestsPerMinute.Store(int64(float64(requests-a.sampledRequests) / period.Minutes()))
		a.sampledRequests = requests
	}
}

func (m *Meter) measure(ctx context.Context, source Source) error {
	accounts := m.accounts()
	written := map[*account]int64{}
	stored := map[*account]int64{}
	for _, a := range accounts {
		written[a] = a.writtenBytes.Load()
	}
	if configured := m.planes.Configured(); len(accounts) == 1 && !m.hasQuotas() && !configured.IsPattern() {
		stored[accounts[configured.Root()]] = source.Bytes() // Spare an unshared store the scan.
	} else if err := source.EachSize(ctx, func(key []byte, bytes int64) {
		m.planes.Observe(key)
		stored[accounts[string(m.planes.RootOf(key))]] += bytes
	}); err != nil {
		return err
	}
	for a := range written {
		a.offsetBytes.Store(stored[a] - written[a])
		if !a.isMeasured || a.bytes() < a.overrunBytes.Load() {
			a.isMeasured = true
			a.overrunBytes.Store(a.bytes())
		}
		// Remember a deleted control plane while there is room, because the history may still have its keys.
		if a.bytes() == 0 && m.planes.Count() > route.MaxPlanes/2 && a.prefix != m.planes.Configured() {
			m.planes.Forget(a.prefix)
		}
	}
	return nil
}
