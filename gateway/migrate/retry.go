package migrate

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/gateway/dial"
	"github.com/pebbledash/pebbledash/gateway/internal/rpcerr"
	"github.com/pebbledash/pebbledash/gateway/migrationpb"
	"github.com/pebbledash/pebbledash/pkg/clock"
)

// retryInterval is the pause after a failed attempt.
const retryInterval = time.Second

// withRetries calls fn with a migration that has caught up with the source. After a transient error it retries with a new
// mirror.
func withRetries(ctx context.Context, cfg Config, fn func(context.Context, *migration) error) error {
	var err error
	learnerRefusals := 0 // in a row
	for n := 0; ; n++ {
		err = attempt(ctx, cfg, n, callsForSnapshot(err), fn)
		if dial.IsLearner(err) {
			learnerRefusals++
			if learnerRefusals >= len(cfg.From.URLs)*len(cfg.To.URLs) {
				return err // Every pair of URLs includes a learner.
			}
		} else {
			learnerRefusals = 0
		}
		// The destination may suddenly require a login, because the migration's last step copies the source's auth
		// settings. In that case retry: the next attempt will log in.
		needsLogin := cfg.To.User != "" && err != nil &&
			strings.HasSuffix(err.Error(), rpctypes.ErrorDesc(rpctypes.ErrGRPCUserEmpty))
		if err == nil || ctx.Err() != nil || (!isTransient(err) && !needsLogin) {
			return err
		}
		cfg.OnRetry(err)
		if sleep(ctx, cfg.Clock, retryInterval) != nil {
			return err
		}
	}
}

// sleep waits for d, or until ctx ends.
func sleep(ctx context.Context, c clock.Clock, d time.Duration) error {
	if d <= 0 {
		return nil
	}
	timer := c.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C():
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// callsForSnapshot reports whether the attempt after err must catch up from a snapshot.
func callsForSnapshot(err error) bool {
	return errors.Is(err, errSkipped) || errors.Is(err, errUnproven) || errors.Is(err, errResponseTooLarge)
}

// A transientError is an error after which the migration makes another attempt.
type transientError string

func (e transientError) Error() string { return string(e) }

// isTransient reports whether a retry may succeed after err. A retry goes to the next member.
func isTransient(err error) bool {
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

func attempt(ctx context.Context, cfg Config, n int, needsSnapshot bool, fn func(context.Context, *migration) error) (err error) {
	m, ctx, err := openSource(ctx, cfg, n)
	if err != nil {
		return err
	}
	defer m.close()
	if m.dst, err = connect(ctx, cfg.To, destinationOf(n, len(cfg.From.URLs))); err != nil {
		return fmt.Errorf("destination: %w", err)
	}
	m.dst.runsPebbledash = true
	m.needsSnapshot = needsSnapshot
	if m.spool, err = newSpool(cfg.WorkDir); err != nil {
		return err
	}
	if err = m.prepare(ctx); err == nil {
		err = fn(ctx, m)
	}
	if errors.Is(err, errRestored) && cfg.mirror == nil {
		return fmt.Errorf("%w; empty the destination and start over", err)
	}
	if status.Code(err) == codes.ResourceExhausted && strings.Contains(err.Error(), "larger than max") {
		return fmt.Errorf("%w; raise --max-request-bytes at the destination to the highest value ever used at the source", err)
	}
	if status.Code(err) == codes.FailedPrecondition {
		// The destination may have refused the changes because the migration is already finished. Check its status.
		st, failed := m.dst.migration.Status(ctx, &migrationpb.StatusRequest{})
		if failed != nil {
			return fmt.Errorf("destination: %w", failed)
		}
		return cmp.Or(m.checkNotFinished(ctx, st), err)
	}
	return err
}
