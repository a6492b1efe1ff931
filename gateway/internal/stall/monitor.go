package stall

import (
	"errors"
	"log/slog"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/throttle"
)

// A Monitor creates guards. It counts and logs the calls that are ended because their client has stalled.
type Monitor struct {
	// EvictAfter is how long a client may leave a message unread while other requests wait for the memory of its call.
	// Only tests change it.
	EvictAfter time.Duration

	log         *slog.Logger
	clock       clock.Clock
	stalled     prometheus.Counter
	logThrottle throttle.Throttle
}

// NewMonitor returns a Monitor that counts the ended calls in stalled.
func NewMonitor(log *slog.Logger, c clock.Clock, stalled prometheus.Counter) *Monitor {
	return &Monitor{EvictAfter: 5 * time.Second, log: log, clock: c, stalled: stalled}
}

// NewGuard returns the guard of one call.
func (m *Monitor) NewGuard(limits Limits) Guard {
	return Guard{monitor: m, limits: limits, left: limits.Budget}
}

// Count records that a call of the given method was ended because its client stalled.
func (m *Monitor) Count(method string) {
	m.stalled.Inc()
	if skipped, ok := m.logThrottle.Allow(m.clock.Now()); ok {
		m.log.Warn("ended a call because its client stopped reading or sending",
			slog.String("method", method), slog.Int("suppressed", skipped))
	}
}

// IsStall reports whether err is that of a call that a guard has ended because of its client.
func IsStall(err error) bool { return errors.Is(err, ErrStalled) || errors.Is(err, errEvicted) }
