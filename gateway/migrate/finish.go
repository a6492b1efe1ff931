package migrate

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/gateway/migrationpb"
)

// ErrSourceWritten means that a client may have written to the source while the clusters were being compared.
var ErrSourceWritten = errors.New("clients may still be writing to the source: stop them, and run \"pebbledash migrate finish\" again")

// FinishResult describes a migration that Finish has completed.
type FinishResult struct {
	// Revision is the final revision of both clusters. Compacted is their compacted revision.
	Revision, Compacted int64
	// Hash is the hash on which both clusters agreed. HashRevision is the revision of that comparison. This
	// revision can be below the final revision if leases expired after the comparison.
	Hash         uint32
	HashRevision int64
	Leases       int
	// LostRevisions is the number of revisions that clients have written to the source after FinishResult.Revision. The
	// destination lacks them.
	LostRevisions int64
	// UsersCopied is true if the users and roles were copied, along with the setting that enables authentication.
	UsersCopied bool
	// UsersChanged is true if the source's users or roles have changed since they were copied.
	UsersChanged bool
	// Resources describes the moves of Config.Resources. With Config.OnlyResources, the other fields but LostRevisions are unset.
	Resources []Move
	// authVersion is that of the users that were copied.
	authVersion authVersion
	// finishRequested is set once the destination has been asked to finish.
	finishRequested bool
}

// Finish waits for the destination to catch up, compares it with the source, and ends the migration.
//
// It fails if the clusters differ or the destination has no room. Unless force is set, it also fails if a client writes
// to the source meanwhile. A lease expiry does not count as a write.
func Finish(ctx context.Context, cfg Config, force bool) (done FinishResult, err error) {
	if cfg, err = cfg.forCommand(ctx); err != nil {
		return done, err
	}
	cfg.session.isUrgent = true
	cfg.session.isForced = force
	if cfg.OnlyResources {
		return finishResources(ctx, cfg)
	}
	st, err := Status(ctx, cfg.To)
	switch {
	case err != nil:
		return done, fmt.Errorf("destination: %w", err)
	case st.On:
		done, err = finishRunning(ctx, cfg)
	case st.FinishedRevision > 0 && len(st.Source.Overrides)+len(cfg.Resources) > 0:
		done, err = resumeMerge(ctx, cfg, st)
	default:
		err = notRunningError(ctx, cfg, st)
	}
	if err == nil && len(cfg.Resources) > 0 {
		err = mergeOverrides(ctx, cfg, &done)
	}
	return done, err
}

// finishRunning ends the running migration of a whole cluster.
func finishRunning(ctx context.Context, cfg Config) (done FinishResult, err error) {
	guard := &writeGuard{force: cfg.session.isForced}
	err = withRetries(ctx, cfg, func(ctx context.Context, m *migration) error {
		done, err = m.finish(ctx, guard)
		return err
	})
	// ErrFinished is not a failure if an earlier attempt finished the migration, but got no response.
	if err != nil && (!errors.Is(err, ErrFinished) || !done.finishRequested) {
		return done, err
	}
	// A client may have written to the source since the last check.
	err = checkFinished(ctx, cfg, done.Revision, func(ctx context.Context, m *migration) (err error) {
		if done.LostRevisions, err = m.countLost(ctx, done.Revision); err != nil {
			return err
		}
		now, err := m.src.authVersion(ctx)
		done.UsersChanged = now != done.authVersion
		return err
	})
	return done, err
}

// notRunningError explains why there is no migration to finish.
func notRunningError(ctx context.Context, cfg Config, st *migrationpb.StatusResponse) error {
	reason := errors.New("no migration is running at the destination")
	if st.FinishedRevision == 0 {
		return reason
	}
	err := checkFinished(ctx, cfg, st.FinishedRevision, func(ctx context.Context, m *migration) error {
		err := m.checkNotFinished(ctx, st)
		if errors.Is(err, ErrFinished) {
			reason, err = err, nil
		}
		return err
	})
	return cmp.Or(err, reason)
}

// checkFinished runs a check for missed writes. It tries each member of the source
// only once, because the source may have been shut down permanently.
func checkFinished(ctx context.Context, cfg Config, revision int64, check func(context.Context, *migration) error) error {
	if err := trySourceMembers(ctx, cfg, check); err != nil {
		return fmt.Errorf("the migration was finished at revision %d, but the source cannot be checked for missed writes: %w", revision, err)
	}
	return nil
}

// trySourceMembers calls fn with each of the source's members, until one call succeeds.
func trySourceMembers(ctx context.Context, cfg Config, fn func(context.Context, *migration) error) (failed error) {
	for n := range cfg.From.URLs {
		m, ctx, err := openSource(ctx, cfg, n)
		if err == nil {
			err = fn(ctx, m)
			m.close()
		}
		if err == nil {
			return nil
		}
		failed = err
	}
	return failed
}

func (m *migration) finish(ctx context.Context, guard *writeGuard) (done FinishResult, err error) {
	if err := noSpaceError(m.spaceWarning); err != nil {
		return done, err
	}
	if err := m.checkSourceURLs(ctx); err != nil {
		return done, err
	}
	// Fetching the users can be slow, so get it done before the time-critical steps below.
	users, err := m.finalUsers(ctx)
	if err != nil {
		return done, err
	}
	done.UsersCopied = len(users.rows) > 0
	done.authVersion = users.authVersion
	if err := guard.check(ctx, m); err != nil {
		return done, err
	}
	if err := m.catchUp(ctx, guard.head, true); err != nil {
		return done, err
	}
	done.HashRevision = m.batch.lastAcked
	switch done.Leases, err = m.compareLeases(ctx, false); {
	case errors.Is(err, errOtherTTL) && !guard.force:
		return done, fmt.Errorf("%w (%w)", ErrSourceWritten, err)
	case err != nil && !errors.Is(err, errOtherTTL):
		return done, err
	}
	if done.Hash, done.Compacted, err = m.compareKeys(ctx, done.HashRevision); err != nil {
		return done, err
	}
	if err := guard.check(ctx, m); err != nil {
		return done, err
	}
	if err := m.catchUp(ctx, guard.head, false); err != nil {
		return done, err
	}
	if err := noSpaceError(checkSpace(ctx, m.cfg.To)); err != nil {
		return done, err
	}
	switch now, err := m.src.authVersion(ctx); {
	case err != nil:
		return done, err
	case now != users.authVersion:
		return done, ErrSourceWritten
	}
	done.finishRequested = true
	done.Revision, err = m.end(ctx, guard, users.rows)
	return done, err
}

// finalUsers reads the source's users from a snapshot, if it has any.
func (m *migration) finalUsers(ctx context.Context) (u users, err error) {
	before, err := m.src.authVersion(ctx)
	if err != nil {
		return u, fmt.Errorf("source: %w", err)
	}
	userNames, roleNames, err := m.src.names(ctx)
	if err != nil {
		return u, fmt.Errorf("source: %w", err)
	}
	if len(userNames)+len(roleNames) > 0 {
		u, err = readSnapshot(ctx, m, m.cfg.Report, usersOfSnapshot)
	}
	u.authVersion = before
	return u, err
}

// catchUp mirrors the changes up to a revision, and then mirrors the leases. If refreshTTLs is set, it also copies the
// TTLs of leases that the destination already has.
func (m *migration) catchUp(ctx context.Context, revision int64, refreshTTLs bool) error {
	m.head = revision
	if err := m.follow(ctx, revision); err != nil {
		return err
	}
	if err := m.followLeases(ctx, refreshTTLs); err != nil {
		return err
	}
	return m.batch.drain()
}

// end finishes the migration at the destination's current revision, and returns that revision.
func (m *migration) end(ctx context.Context, guard *writeGuard, users []*migrationpb.Row) (int64, error) {
	// The Finish request must carry the destination's current revision. A concurrent [Run] can advance that revision,
	// so retry on a mismatch.
	for revision := m.batch.lastAcked; ; {
		if err := guard.check(ctx, m); err != nil {
			return revision, err
		}
		_, err := m.dst.migration.Finish(ctx, &migrationpb.FinishRequest{ClusterId: m.source.ClusterId, Revision: revision, Users: users})
		if err == nil {
			return revision, nil
		}
		if err = fmt.Errorf("destination: %w", err); status.Code(err) != codes.FailedPrecondition {
			return revision, err
		}
		now, failed := m.dst.head(ctx)
		if failed != nil || now.Revision == revision {
			return revision, errors.Join(failed, err)
		}
		revision = now.Revision
	}
}
