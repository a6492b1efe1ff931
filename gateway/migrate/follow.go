package migrate

import (
	"cmp"
	"context"
	"fmt"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/pebbledash/pebbledash/gateway/migrationpb"
)

const (
	// pollInterval is the time between two polls of the source's revision.
	pollInterval = time.Second
	// pollsPerCheck is the number of polls between two checks of the source's leases and compactions.
	pollsPerCheck = 5
	// batchInterval is the least time between two batches of a mirror. Each costs syncs, often of the source's disk.
	batchInterval = 200 * time.Millisecond
)

// follow mirrors the watched changes until the destination reaches the given revision. Pass 0 to follow indefinitely.
func (m *migration) follow(ctx context.Context, until int64) error {
	ticker := m.cfg.Clock.NewTicker(pollInterval)
	defer ticker.Stop()
	var pollWanted <-chan struct{}
	if m.cfg.mirror != nil {
		pollWanted = m.cfg.mirror.pollWanted
	}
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
		case <-pollWanted:
			m.linger(ctx, began)
			err = m.poll(ctx)
		case <-ticker.C():
			err = m.poll(ctx)
			if ticks++; err == nil && ticks%pollsPerCheck == 0 {
				err = m.followLeasesAndCompactions(ctx)
			}
		case <-ctx.Done():
			return ctx.Err()
		}
		if err != nil {
			_ = m.copyWatched() // The source may be gone for good, so store its last changes.
			return err
		}
	}
}

// linger makes a mirror wait until batchInterval has passed since the given time.
func (m *migration) linger(ctx context.Context, since time.Time) {
	if m.cfg.mirror != nil {
		_ = sleep(ctx, m.cfg.Clock, batchInterval-m.cfg.Clock.Since(since)) // The next call notices if ctx has ended.
	}
}

// errOtherSource means that the source's address has come to lead to another cluster, such as behind a proxy.
const errOtherSource = transientError("the source has gone back, or is another cluster")

// errSilentWatch means that the source has changes, but its watch sends nothing.
const errSilentWatch = transientError("the source's watch has stopped")

// poll asks the source for its revision, and checks that the watch keeps up.
func (m *migration) poll(ctx context.Context) error {
	now := m.cfg.Clock.Now()
	if m.batch.lastAcked >= m.head || m.lastProgress.IsZero() || m.spool.hasArrivalAfter(m.lastProgress) {
		m.lastProgress = now
	} else if now.Sub(m.lastProgress) > responseTimeout {
		return errSilentWatch
	}
	head, err := m.src.head(ctx)
	if err != nil {
		return fmt.Errorf("source: %w", err)
	}
	if head.ClusterId != m.source.ClusterId || head.Revision < m.batch.lastAcked {
		return errOtherSource
	}
	if m.head = head.Revision; m.head == m.batch.lastAcked {
		m.lag = 0 // Otherwise the delay of the last change would stand for as long as the source is idle.
	}
	if err := m.sight(ctx, now, m.head); err != nil {
		return err
	}
	m.cfg.mirror.sawHead(now, m.head)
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
	if err := m.followLeases(ctx, false); err != nil {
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

// followLeases grants and revokes leases at the destination to match the source. If refreshTTLs is set, it also copies
// the TTLs of leases that both clusters have.
func (m *migration) followLeases(ctx context.Context, refreshTTLs bool) error {
	dstLeases, err := m.dst.leases(ctx)
	if err != nil {
		return fmt.Errorf("destination: %w", err)
	}
	srcLeases, err := m.src.leases(ctx)
	if err != nil {
		return fmt.Errorf("source: %w", err)
	}
	var ids []int64
	for id := range srcLeases {
		// Normally, skip leases that the destination already has. With refreshTTLs, copy them anyway, in case a lease
		// was revoked and then granted again with a different TTL.
		if !dstLeases[id] || refreshTTLs {
			ids = append(ids, id)
		}
	}
	ttls, err := m.src.ttls(ctx, ids)
	if err != nil {
		return fmt.Errorf("source: %w", err)
	}
	for i, ttl := range ttls {
		if ttl > 0 {
			m.batch.grant(ids[i], ttl)
		}
		if err := m.batch.flushLeases(); err != nil {
			return err
		}
	}
	for id := range dstLeases {
		if !srcLeases[id] {
			m.batch.revoke(id)
		}
		if err := m.batch.flushLeases(); err != nil {
			return err
		}
	}
	return nil
}
