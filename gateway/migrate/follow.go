package migrate

import (
	"cmp"
	"context"
	"fmt"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/gateway/migrationpb"
	"github.com/pebbledash/pebbledash/pkg/clock"
)

const (
	// pollInterval is the time between two polls of the source's revision.
	pollInterval = time.Second
	// pollsPerCheck is the number of polls between two checks of the source's leases and compactions.
	pollsPerCheck = 5
	// silenceTimeout is how long a member may leave all polls unanswered, before the next one is tried.
	silenceTimeout = 30 * time.Second
)

// follow mirrors the watched changes until the destination reaches the given revision. Pass 0 to follow indefinitely.
func (m *migration) follow(ctx context.Context, until int64) error {
	ticker := m.cfg.Clock.NewTicker(pollInterval)
	defer ticker.Stop()
	for ticks := 0; ; {
		began := m.cfg.Clock.Now()
		err := m.copyWatched()
		if err != nil {
			return err
		}
		if until > 0 && m.batch.lastAcked >= until {
			return nil
		}
		m.report(m.phase())
		select {
		case <-m.spool.readable:
			m.linger(ctx, began)
		case <-m.cfg.session.pollWanted:
			m.linger(ctx, began)
			err = m.poll(ctx)
		case <-ticker.C():
			err = m.poll(ctx)
			if ticks++; err == nil && ticks%pollsPerCheck == 0 && m.silentSince.IsZero() {
				err = m.followLeasesAndCompactions(ctx)
			}
		case <-ctx.Done():
			return ctx.Err()
		}
		if err != nil {
			return m.storeRest(err)
		}
	}
}

// storeRest stores the changes that have arrived before err, because the source may be gone for good. It returns err.
func (m *migration) storeRest(err error) error {
	// A broken connection also ends the watch, which then releases the changes that wait for a check.
	if status.Code(err) == codes.Unavailable && m.spool.hasHolds() {
		select {
		case <-m.watchEnded:
		case <-m.cfg.Clock.After(answerTimeout):
		}
	}
	_ = m.copyWatched() // err is the cause of any further error.
	return err
}

// linger waits until the least time between two batches has passed since the given time.
func (m *migration) linger(ctx context.Context, since time.Time) {
	_ = clock.Sleep(ctx, m.cfg.Clock, m.cfg.session.batchInterval-m.cfg.Clock.Since(since)) // The next call notices if ctx has ended.
}

// errSilentWatch means that the source has changes, but its watch sends nothing. grpc-proxy can join a new watch to one that a
// compaction has ended, for as long as the client of that one seems connected.
const errSilentWatch = transientError("the source's watch has stopped; if the source is etcd's grpc-proxy, restart the proxy")

// poll asks the source for its revision, and checks that it continues the destination's data, and that the watch keeps up.
// It gives up soon on a source that is silent, because the spool may hold its last changes.
func (m *migration) poll(ctx context.Context) error {
	now := m.cfg.Clock.Now()
	if m.batch.lastAcked >= m.head || m.lastProgress.IsZero() || m.spool.hasArrivalAfter(m.lastProgress) {
		m.lastProgress = now
	} else if now.Sub(m.lastProgress) > responseTimeout {
		return errSilentWatch
	}
	silence := now.Sub(cmp.Or(m.silentSince, now))
	bounded, cancel := context.WithTimeout(ctx, max(answerTimeout, silence))
	defer cancel()
	head, _, err := m.checkSource(bounded, m.witnesses.last(1))
	if status.Code(err) == codes.DeadlineExceeded && m.cfg.Clock.Since(cmp.Or(m.silentSince, now)) < silenceTimeout {
		m.silentSince = cmp.Or(m.silentSince, now)
		return nil
	}
	if err != nil {
		return fmt.Errorf("source: %w", err)
	}
	m.silentSince = time.Time{}
	if head.Revision < m.batch.lastAcked {
		return errOtherSource
	}
	if m.src.isFarBehind(max(m.spool.newestRevision(), m.batch.lastAdded), head.Revision) {
		return errFarBehind
	}
	if m.head = head.Revision; m.head == m.batch.lastAcked {
		m.lag = 0 // Otherwise the delay of the last change would stand for as long as the source is idle.
	}
	if err := m.sight(ctx, now, m.head); err != nil {
		return err
	}
	m.cfg.session.sawHead(now, m.head)
	if m.src.runsPebbledash && m.head > m.batch.lastAcked {
		// Pebbledash may skip revision numbers, so m.head may have no event. In that case only a progress
		// notification shows that the watch has reached m.head.
		return m.watch.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_ProgressRequest{}})
	}
	return nil
}

// errSkipped means that etcd's watch has omitted revisions. Before etcd 3.5.16, this can happen during a compaction
// (etcd issues 17529 and 18089).
const errSkipped = transientError("the source's watch has skipped revisions")

// copyWatched sends the source's queued watch events to the destination.
func (m *migration) copyWatched() error {
	for {
		r, arrival, err := m.spool.take()
		if err != nil && !m.spool.hasEndedWith(err) {
			return err
		}
		if r == nil {
			// Store what has arrived, also if the watch has ended.
			began := m.cfg.Clock.Now()
			failed := m.batch.drain()
			m.refreshHeadIfOld(began)
			return cmp.Or(err, failed)
		}
		for _, e := range r.Events {
			revision := e.Kv.ModRevision
			if !m.src.runsPebbledash && revision > max(m.batch.lastAdded, m.batch.lastAcked)+1 {
				return errSkipped
			}
			if err := m.batch.add(revision, m.batch.nextSub(revision), e.Kv, e.Type == mvccpb.Event_DELETE, arrival); err != nil {
				return err
			}
		}
		// A response without events is a progress notification. Use it to advance the revision if the source is
		// Pebbledash. Ignore etcd's notifications, because they can overtake events (etcd issue 15220).
		if at := r.Header.GetRevision(); m.src.runsPebbledash && len(r.Events) == 0 &&
			at > max(m.batch.lastAdded, m.batch.lastAcked) {
			if err := m.batch.startRevision(at); err != nil {
				return err
			}
		}
		m.refreshHeadIfOld(arrival)
		m.report(m.phase())
	}
}

// refreshHeadIfOld keeps m.head, the source's latest revision, up to date for the progress display. Normally a poll
// updates m.head, but no polls run while the migration works through a backlog. So if queuedAt is more than
// pollInterval in the past, refreshHeadIfOld takes the revision from the newest response in the spool.
func (m *migration) refreshHeadIfOld(queuedAt time.Time) {
	if m.cfg.Clock.Since(queuedAt) > pollInterval {
		m.head = max(m.head, m.spool.newestRevision())
	}
}

// followLeasesAndCompactions mirrors leases and compactions, which produce no watch events.
func (m *migration) followLeasesAndCompactions(ctx context.Context) error {
	st, err := m.dst.migration.Status(ctx, &migrationpb.StatusRequest{})
	if err != nil {
		return fmt.Errorf("destination: %w", err)
	}
	if err := m.checkNotFinished(ctx, st); err != nil {
		return err
	}
	if !st.On {
		return errAborted
	}
	if err := m.followPurges(ctx, st); err != nil {
		return err
	}
	if st.NoRoom != "" || m.spaceWarning != "" {
		m.spaceWarning = checkSpace(ctx, m.cfg.To)
	}
	compacted, err := m.src.compacted(ctx, m.compacted)
	if err != nil {
		return fmt.Errorf("source: %w", err)
	}
	m.compacted = max(m.compacted, compacted)
	m.forwardCompaction()
	if err := m.followLeases(ctx, m.cfg.session.needsAllTTLs.Swap(false)); err != nil {
		return err
	}
	return m.batch.drain()
}

// forwardCompaction queues the source's latest compaction for the destination. It does nothing until all changes up to
// the compacted revision are queued.
func (m *migration) forwardCompaction() {
	if m.compacted > m.sentCompacted && m.compacted <= m.batch.lastAdded {
		m.batch.next.CompactRevision = m.compacted
		m.sentCompacted = m.compacted
	}
}
