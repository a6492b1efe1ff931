package call

import (
	"log/slog"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/throttle"
)

// RefusalLog logs the requests that were refused because of a limit. It throttles its log lines.
type RefusalLog struct {
	log         *slog.Logger
	clock       clock.Clock
	logThrottle throttle.Throttle
}

// NewRefusalLog returns a RefusalLog that writes to log.
func NewRefusalLog(log *slog.Logger, clk clock.Clock) *RefusalLog {
	return &RefusalLog{log: log, clock: clk}
}

// Add logs one refusal, unless another was logged a moment ago.
func (l *RefusalLog) Add(reason string, detail slog.Attr) {
	if skipped, ok := l.logThrottle.Allow(l.clock.Now()); ok {
		l.log.Warn("a request was refused", slog.String("reason", reason), detail, slog.Int("suppressed", skipped))
	}
}
