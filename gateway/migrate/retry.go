package migrate

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"regexp"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/gateway/dial"
	"github.com/pebbledash/pebbledash/gateway/internal/rpcerr"
	"github.com/pebbledash/pebbledash/gateway/migrationpb"
	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/auth"
)

const (
	// retryInterval is the pause after a failed attempt.
	retryInterval = time.Second
	// maxRetryInterval limits a pause that doubles with each failure.
	maxRetryInterval = 16 * time.Second
)

// withRetries calls fn with a migration that has caught up with the source, or with Config.OnlyResources has just connected.
// After a transient error it retries with a new one.
func withRetries(ctx context.Context, cfg Config, fn func(context.Context, *migration) error) error {
	var err error
	learnerRefusals := 0 // in a row
	pause := retryInterval
	for n := 0; ; n++ {
		began := cfg.Clock.Now()
		err = attempt(ctx, cfg, n, fn)
		if dial.IsLearner(err) {
			learnerRefusals++
			if learnerRefusals >= len(cfg.From.URLs)*len(cfg.To.URLs) {
				return err // Every pair of URLs includes a learner.
			}
		} else {
			learnerRefusals = 0
		}
		if errors.Is(err, errRestored) {
			return fmt.Errorf("%w; empty the destination and start over", err)
		}
		if err == nil || ctx.Err() != nil || !isTransient(err) {
			return err
		}
		cfg.OnRetry(err)
		if cfg.session.isUrgent || cfg.Clock.Since(began) > maxRetryInterval {
			pause = retryInterval
		}
		if clock.Sleep(ctx, cfg.Clock, pause) != nil {
			return err
		}
		if (n+1)%len(cfg.From.URLs) == 0 && n >= len(cfg.From.URLs)*len(cfg.To.URLs) {
			pause = longer(pause) // Every pair of URLs has failed.
		}
	}
}

// longer returns the pause after one more failure.
func longer(pause time.Duration) time.Duration {
	return min(max(2*pause, retryInterval), maxRetryInterval)
}

// callsForSnapshot reports whether the attempt after err must catch up from a snapshot.
func callsForSnapshot(err error) bool {
	return errors.Is(err, errSkipped) || errors.Is(err, errResponseTooLarge)
}

// A transientError is an error after which the migration makes another attempt.
type transientError string

func (e transientError) Error() string { return string(e) }

// isTransient reports whether a retry may succeed after err. A retry goes to the next member.
func isTransient(err error) bool {
	if errors.Is(err, errRefused) {
		return false
	}
	if errors.Is(err, io.EOF) || errors.As(err, new(transientError)) || dial.IsLearner(err) || rpcerr.IsRefusal(err) {
		return true
	}
	s, ok := status.FromError(err)
	if !ok {
		return false
	}
	switch s.Code() {
	case codes.Unavailable, codes.DeadlineExceeded, codes.Canceled, codes.Aborted, codes.Unauthenticated,
		codes.NotFound, codes.Internal:
		// NotFound means that a lease is missing at the destination. A retry grants the lease again.
		return true
	default:
		return false
	}
}

// destinationOf returns the index of the destination URL for attempt n. The caller must take the index modulo the
// number of destination URLs. Successive attempts cover every combination of source and destination.
func destinationOf(n, sources int) int { return n%sources + n/sources }

// attempt connects to both clusters, catches up, and calls fn.
func attempt(ctx context.Context, cfg Config, n int, fn func(context.Context, *migration) error) error {
	m, attemptCtx, err := openSource(ctx, cfg, n)
	if err == nil {
		err = m.run(attemptCtx, n, fn)
		m.close()
		cfg.session.received.Store(0)
	}
	if callsForSnapshot(err) {
		cfg.session.needsSnapshot.Store(true)
	}
	if errors.Is(err, errRefused) && !cfg.OnlyResources {
		failed := lockDestination(ctx, cfg, cfg.From.only(cfg.From.URLs[n%len(cfg.From.URLs)]))
		if errors.Is(failed, errRestored) {
			return failed
		}
		return errors.Join(err, failed)
	}
	return err
}

func (m *migration) run(ctx context.Context, n int, fn func(context.Context, *migration) error) error {
	err := m.connectDestination(ctx, destinationOf(n, len(m.cfg.From.URLs)))
	if err != nil {
		return err
	}
	if m.spool, err = newSpool(m.cfg.WorkDir); err != nil {
		return err
	}
	if !m.cfg.OnlyResources {
		err = m.prepare(ctx)
	}
	if err == nil {
		err = fn(ctx, m)
	}
	// Either cluster's users may have changed since the login. If a refusal lasts, it meets the next attempt's first call.
	if cause, _ := errors.AsType[statusError](err); !errors.Is(err, errRefused) &&
		(isRefusal(err) || dial.IsTokenRefused(cause) || (isEtcdError(err, auth.ErrOutdated) && !m.users.isPassive)) {
		return transientError(plainText(err))
	}
	if status.Code(err) == codes.ResourceExhausted && strings.Contains(err.Error(), "larger than max") {
		return fmt.Errorf("%w; raise --max-request-bytes at the destination to the highest value ever used at the source", err)
	}
	if status.Code(err) == codes.FailedPrecondition && !m.cfg.OnlyResources {
		// The destination may have refused the changes because the migration is already finished. Check its status.
		st, failed := m.dst.migration.Status(ctx, &migrationpb.StatusRequest{})
		if failed != nil {
			return fmt.Errorf("destination: %w", failed)
		}
		return cmp.Or(m.checkNotFinished(ctx, st), err)
	}
	return err
}

// grpcWords matches what gRPC adds to the text of an error.
var grpcWords = regexp.MustCompile(`rpc error: code = \w+ desc = |connection error: desc = |transport: (Error while dialing: )?|"transport: (Error while dialing: )?([^"]*)"`)

// plainText returns the text of an error for people.
func plainText(err error) string {
	return strings.ReplaceAll(grpcWords.ReplaceAllString(err.Error(), "$3"), "\n", "; ")
}
