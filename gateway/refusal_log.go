package gateway

import (
	"log/slog"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/throttle"
)

// refusalLog logs the requests that were refused because of a limit. It throttles its log lines.
type refusalLog struct {
	log         *slog.Logger
	clock       clock.Clock
	logThrottle throttle.Throttle
}

func (l *refusalLog) add(reason string, detail slog.Attr) {
	if skipped, ok := l.logThrottle.Allow(l.clock.Now()); ok {
		l.log.Warn("a request was refused", slog.String("reason", reason), detail, slog.Int("suppressed", skipped))
	}
}
