package gateway

import (
	"context"
	"log/slog"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/pebbledash/pebbledash/gateway/internal/memory"
	"github.com/pebbledash/pebbledash/gateway/internal/users"
	"github.com/pebbledash/pebbledash/pkg/clock"
)

// serviceBase holds the dependencies that most services need. Its fields do not change after [New].
type serviceBase struct {
	cfg       Config
	store     Store
	users     *users.Authority
	alarms    *alarms
	memory    *memory.Budget
	refusals  *refusalLog
	clusterID uint64
	memberID  uint64
	log       *slog.Logger
	clock     clock.Clock
	// stopping is closed when the server begins to stop. Long-lived calls, such as watches, must then end.
	stopping <-chan struct{}
}

// isStopping reports whether the server has begun to stop.
func (s *serviceBase) isStopping() bool {
	select {
	case <-s.stopping:
		return true
	default:
		return false
	}
}

// serveUntilStop runs a stream's receive loop until the loop returns, the call ends, or the server begins to stop.
func (s *serviceBase) serveUntilStop(ctx context.Context, method string, loop func() error) error {
	// Recv cannot be interrupted, so the loop runs on its own goroutine. Returning from the handler ends the stream,
	// which unblocks that goroutine.
	ended := make(chan error, 1)
	go func() {
		defer func() {
			if p := recover(); p != nil {
				ended <- s.panicError(method, p)
			}
		}()
		ended <- loop()
	}()
	select {
	case err := <-ended:
		return err
	case <-ctx.Done():
		return ctx.Err()
	case <-s.stopping:
		return rpctypes.ErrGRPCStopped
	}
}

// IsCorrupt reports whether a CORRUPT alarm is raised, for any member.
func (s *serviceBase) IsCorrupt() bool { return s.alarms.current.Load().corrupt }

// isSelfCorrupt reports whether a CORRUPT alarm names this member. Such a member refuses reads.
func (s *serviceBase) isSelfCorrupt() bool {
	return s.alarms.current.Load().hasCorruptAlarm(s.memberID)
}

// activeAlarms returns a description of each raised alarm.
func (s *serviceBase) activeAlarms() (alarms []string) {
	for _, a := range s.alarms.current.Load().members() {
		alarms = append(alarms, a.String())
	}
	return alarms
}

// streamFailed logs and counts the failure of a stream, unless the client has merely disconnected.
func (s *serviceBase) streamFailed(ctx context.Context, err error, failures interface{ Inc() }) {
	if ctx.Err() != nil {
		s.log.Debug("a client disconnected from its stream", slog.Any("error", err))
		return
	}
	s.log.Warn("a watch or lease keep-alive stream failed", slog.Any("error", err))
	failures.Inc()
}
