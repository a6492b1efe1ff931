package migrate

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/gateway/migrationpb"
	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

const (
	// pollInterval is the time between two polls of the source's revision.
	pollInterval = time.Second
	// pollsPerCheck is the number of polls between two checks of the source's leases and compactions.
	pollsPerCheck = 5
	// retryInterval is the pause after a failed attempt.
	retryInterval = time.Second
)

// Config configures a migration.
type Config struct {
	From, To Endpoint
	// WorkDir is the directory for the source's snapshot, and for the file that queues the watched changes.
	WorkDir string
	Clock   clock.Clock
	// Report is called often with the migration's progress.
	Report func(Progress)
	// Retrying is a callback that receives each error that causes a retry.
	Retrying func(error)
}

// Phase is a stage of a migration.
type Phase string

// The phases, in order.
const (
	Fetching  Phase = "fetching the snapshot"
	Replaying Phase = "replaying the snapshot"
	CatchUp   Phase = "catching up"
	InStep    Phase = "in step"
)

// Progress describes the state of a migration.
type Progress struct {
	Phase Phase
	// Revision is the destination's revision. Source is the source's revision. Each is 0 if unknown.
	Revision, Source int64
	// Bytes is how much of the snapshot has been downloaded.
	Bytes int64
	// Of is the snapshot's total size in bytes.
	Of int64
	// Lag is the latest measured delay from receiving a change to getting the destination's acknowledgment.
	Lag time.Duration
	// NoRoom holds a warning if the destination is low on space, and is "" otherwise. [Finish] fails while there is
	// such a warning.
	NoRoom string
}

// mirror holds the state of one migration attempt, including its connections to both clusters.
type mirror struct {
	cfg      Config
	src, dst *cluster
	source   *migrationpb.Source
	watch    pb.Watch_WatchClient
	spool    *spool
	batch    *batch
	workers  sync.WaitGroup
	cancel   context.CancelFunc

	// noRoom holds a warning if the destination is low on space, and is "" otherwise.
	noRoom string
	// The source's current revision and its compacted revision, as last seen.
	head, compacted int64
	// sentCompacted is the last compacted revision sent to the destination.
	sentCompacted int64
	lag           time.Duration
	// The revision and sub-revision of the last change received from the watch.
	revision, sub int64
	// needsSnapshot makes this attempt catch up from a snapshot of the source instead of a watch. It is set if the
	// previous attempt's watch skipped revisions, because a new watch might do the same.
	needsSnapshot bool
}

// Run mirrors the source until ctx ends or a permanent error occurs.
func Run(ctx context.Context, cfg Config) error {
	return withRetries(ctx, cfg, func(ctx context.Context, m *mirror) error { return m.follow(ctx, 0) })
}

// withRetries calls fn with a mirror that has caught up with the source. After a transient error it retries with a new
// mirror.
func withRetries(ctx context.Context, cfg Config, fn func(context.Context, *mirror) error) error {
	var err error
	for n := 0; ; n++ {
		err = attempt(ctx, cfg, n, errors.Is(err, errSkipped), fn)
		// The destination may suddenly require a login, because the migration copies the source's auth settings at the
		// end. If so, retry, because a new attempt logs in.
		needsLogin := cfg.To.User != "" && err != nil &&
			strings.HasSuffix(err.Error(), rpctypes.ErrorDesc(rpctypes.ErrGRPCUserEmpty))
		if err == nil || ctx.Err() != nil || !isTransient(err) && !needsLogin {
			return err
		}
		cfg.Retrying(err)
		timer := cfg.Clock.NewTimer(retryInterval)
		select {
		case <-timer.C():
		case <-ctx.Done():
			timer.Stop()
			return err
		}
	}
}

// A transientError is an error after which the migration makes another attempt.
type transientError string

func (e transientError) Error() string { return string(e) }

// isTransient reports whether a retry may succeed after err.
func isTransient(err error) bool {
	if errors.Is(err, io.EOF) || errors.As(err, new(transientError)) {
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

// destinationOf chooses the destination URL for attempt n, so that retries cover every combination of source and
// destination. Use the result modulo the number of destination URLs.
func destinationOf(n, sources int) int { return n%sources + n/sources }

func attempt(ctx context.Context, cfg Config, n int, needsSnapshot bool, fn func(context.Context, *mirror) error) (err error) {
	m, ctx, err := openSource(ctx, cfg, n)
	if err != nil {
		return err
	}
	defer m.close()
	if m.dst, err = connect(ctx, cfg.To, destinationOf(n, len(cfg.From.URLs))); err != nil {
		return fmt.Errorf("destination: %w", err)
	}
	m.dst.runsPebbledash, m.needsSnapshot = true, needsSnapshot
	if m.spool, err = newSpool(cfg.WorkDir); err != nil {
		return err
	}
	if err = m.prepare(ctx); err == nil {
		err = fn(ctx, m)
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

// prepare brings the destination to the source's current revision.
func (m *mirror) prepare(ctx context.Context) error {
	unlock, err := m.lockWorkDir()
	if err != nil {
		return err
	}
	defer unlock()
	if err := m.begin(ctx); err != nil {
		return err
	}
	m.noRoom = checkSpace(ctx, m.cfg.To)
	// The source may have advanced during a long copy.
	head, err := m.src.head(ctx)
	if err != nil {
		return fmt.Errorf("source: %w", err)
	}
	m.head = head.Revision
	return m.follow(ctx, m.head)
}

// openSource connects to the source cluster. The result has no connection to the destination yet.
func openSource(ctx context.Context, cfg Config, n int) (*mirror, context.Context, error) {
	m := &mirror{cfg: cfg}
	ctx, m.cancel = context.WithCancel(ctx)
	if err := m.connectSource(ctx, n); err != nil {
		m.close()
		return nil, nil, fmt.Errorf("source: %w", err)
	}
	return m, ctx, nil
}

func (m *mirror) connectSource(ctx context.Context, n int) (err error) {
	if m.src, err = connect(ctx, m.cfg.From, n); err != nil {
		return err
	}
	head, err := m.src.head(ctx)
	if err != nil {
		return err
	}
	m.head = head.Revision
	m.source = &migrationpb.Source{ClusterId: head.ClusterId, Name: m.cfg.From.URLs[0]}
	m.src.runsPebbledash, err = m.src.isPebbledash(ctx)
	return err
}

func (m *mirror) close() {
	m.cancel()
	m.workers.Wait()
	for _, c := range []*cluster{m.src, m.dst} {
		if c != nil {
			c.close()
		}
	}
	if m.spool != nil {
		m.spool.close()
	}
}

// begin starts or resumes a migration. On success, a watch on the source delivers every revision that the destination
// lacks.
func (m *mirror) begin(ctx context.Context) error {
	st, err := m.dst.migration.Status(ctx, &migrationpb.StatusRequest{})
	if err != nil {
		return fmt.Errorf("destination: %w", err)
	}
	if err := m.checkNotFinished(ctx, st); err != nil {
		return err
	}
	if st.GetHeader().GetClusterId() == m.source.ClusterId {
		return errors.New("the source and the destination have the same cluster ID; if they are different clusters, " +
			"create the destination with another --initial-cluster-token")
	}
	if st.On && st.Source.GetClusterId() == m.source.ClusterId {
		err = m.resume(ctx, st.GetHeader().GetRevision(), st.Base)
	} else {
		err = m.copyNewSnapshot(ctx)
	}
	if errors.Is(err, errTooLarge) {
		// The error tells the user to compact away the oversized revision and run again. Remove the downloaded
		// snapshot, because it contains that revision and the next run would reuse it.
		return errors.Join(err, removeSnapshot(m.snapshotPath()))
	}
	if err != nil {
		return err
	}
	// Even if this run fetched no snapshot, a killed run may have left one behind.
	return removeSnapshot(m.snapshotPath())
}

// errRestored means that the source has lost changes that were already copied to the destination.
var errRestored = errors.New("the source cluster was restored or replaced; empty the destination and start over")

// resume continues an earlier migration from dstRevision, the destination's revision.
func (m *mirror) resume(ctx context.Context, dstRevision, base int64) error {
	head, err := m.src.head(ctx)
	if err == nil {
		m.compacted, err = m.src.compacted(ctx, 0)
	}
	if err != nil {
		return fmt.Errorf("source: %w", err)
	}
	if m.head = head.Revision; m.head < dstRevision {
		return fmt.Errorf("the source is at revision %d, behind the destination at %d: %w", m.head, dstRevision, errRestored)
	}
	// Avoid a download if a saved snapshot or a watch can supply the missing revisions.
	if file := m.openSavedSnapshot(ctx, dstRevision); file != nil {
		return m.copySnapshot(ctx, file)
	}
	if m.needsSnapshot || dstRevision == mvcc.FirstRevision || dstRevision < m.compacted {
		return m.copyNewSnapshot(ctx)
	}
	if err := m.watchFrom(ctx, dstRevision+1); err != nil {
		return fmt.Errorf("source: %w", err)
	}
	return m.beginBatches(ctx, base)
}

// beginBatches opens the stream that sends changes to the destination. The stream continues from the
// destination's current revision.
func (m *mirror) beginBatches(ctx context.Context, base int64) error {
	st, err := m.dst.migration.Begin(ctx, &migrationpb.BeginRequest{Source: m.source, Base: base})
	if err != nil {
		return fmt.Errorf("destination: %w", err)
	}
	m.sentCompacted = st.CompactRevision
	m.batch, err = m.newBatch(ctx, st.GetHeader().GetRevision())
	return err
}

var errAborted = errors.New("the migration was aborted; the destination now accepts writes from clients")

// ErrFinished means that the migration is already finished.
var ErrFinished = errors.New("the migration already finished")

// checkNotFinished returns ErrFinished if the migration from this source is finished. The error also reports any later
// writes to the source, which the destination lacks.
func (m *mirror) checkNotFinished(ctx context.Context, st *migrationpb.StatusResponse) error {
	if st.On || st.FinishedRevision == 0 || st.Source.GetClusterId() != m.source.ClusterId {
		return nil
	}
	// Check for writes that reached the source after the migration ended. "migrate finish" normally reports them, but
	// it may have been killed first.
	switch lost, err := m.countLost(ctx, st.FinishedRevision); {
	case err != nil:
		return fmt.Errorf("source: %w", err)
	case lost > 0:
		return fmt.Errorf("%w, but clients wrote to the source after revision %d; "+
			"the destination is missing %d revision(s)",
			ErrFinished, st.FinishedRevision, lost)
	}
	return fmt.Errorf("%w (final revision: %d); there is nothing left to mirror", ErrFinished, st.FinishedRevision)
}

// forwardCompaction queues the source's latest compaction for the destination. It does nothing until all changes up to
// the compacted revision are queued.
func (m *mirror) forwardCompaction() {
	if m.compacted > m.sentCompacted && m.compacted <= m.batch.lastAdded {
		m.batch.next.CompactRevision, m.sentCompacted = m.compacted, m.compacted
	}
}

// follow mirrors the watched changes until the destination reaches the given revision. Pass 0 to follow indefinitely.
func (m *mirror) follow(ctx context.Context, until int64) error {
	ticker := m.cfg.Clock.NewTicker(pollInterval)
	defer ticker.Stop()
	for looks := 0; ; {
		if err := m.mirrorWatched(ctx); err != nil {
			return err
		}
		if until > 0 && m.batch.lastAcked >= until {
			return nil
		}
		m.report(m.phase())
		select {
		case <-m.spool.news:
			continue
		case <-ticker.C():
		case <-ctx.Done():
			return ctx.Err()
		}
		head, err := m.src.head(ctx)
		if err != nil {
			return fmt.Errorf("source: %w", err)
		}
		m.head = head.Revision
		if m.src.runsPebbledash && m.head > m.batch.lastAcked {
			// Pebbledash may skip revisions. Only a progress notification shows that the watch has passed them.
			err := m.watch.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_ProgressRequest{}})
			if err != nil {
				return err
			}
		}
		if looks++; looks%pollsPerCheck == 0 {
			if err := m.followLeasesAndCompactions(ctx); err != nil {
				return err
			}
		}
	}
}

func (m *mirror) phase() Phase {
	if m.batch.lastAcked >= m.head {
		return InStep
	}
	return CatchUp
}

// errSkipped means that etcd's watch has omitted revisions. Releases of etcd before 3.5.16 may do so during a
// compaction (etcd issues 17529 and 18089).
const errSkipped = transientError("the source's watch has skipped revisions")

// mirrorWatched sends the changes that are queued on disk (see [spool]) to the destination.
func (m *mirror) mirrorWatched(ctx context.Context) error {
	for {
		r, came, err := m.spool.take()
		if err != nil {
			return err
		}
		if r == nil {
			began := m.cfg.Clock.Now()
			err := m.batch.drain(ctx)
			m.refreshHeadIfOld(began)
			return err
		}
		for _, e := range r.Events {
			if !m.src.runsPebbledash && e.Kv.ModRevision > max(m.batch.lastAdded, m.batch.lastAcked)+1 {
				return errSkipped
			}
			if e.Kv.ModRevision == m.revision {
				m.sub++
			} else {
				m.revision, m.sub = e.Kv.ModRevision, 0
			}
			if err := m.batch.add(ctx, m.revision, m.sub, e.Kv, e.Type == mvccpb.Event_DELETE, came); err != nil {
				return err
			}
		}
		// A response without events is a progress notification. Use it to advance the revision if the source is
		// Pebbledash. Ignore etcd's notifications, because they can overtake events (etcd issue 15220).
		if at := r.Header.GetRevision(); m.src.runsPebbledash && len(r.Events) == 0 &&
			at > max(m.batch.lastAdded, m.batch.lastAcked) {
			if err := m.batch.startRevision(ctx, at); err != nil {
				return err
			}
		}
		m.refreshHeadIfOld(came)
		m.report(m.phase())
	}
}

// refreshHeadIfOld updates m.head, the source's latest revision, from the queued watch responses. Progress reports need
// this when the queue is long, because the source is not polled then.
func (m *mirror) refreshHeadIfOld(queuedAt time.Time) {
	if m.cfg.Clock.Since(queuedAt) > pollInterval {
		m.head = max(m.head, m.spool.newestRevision())
	}
}

// followLeasesAndCompactions mirrors leases and compactions, which produce no watch events.
func (m *mirror) followLeasesAndCompactions(ctx context.Context) error {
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
	if st.NoRoom != "" || m.noRoom != "" {
		m.noRoom = checkSpace(ctx, m.cfg.To)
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
	return m.batch.drain(ctx)
}

// followLeases grants and revokes leases at the destination to match the source. If refreshTTLs is set, it also copies
// the TTLs of leases that both clusters have.
func (m *mirror) followLeases(ctx context.Context, refreshTTLs bool) error {
	there, err := m.dst.leases(ctx)
	if err != nil {
		return fmt.Errorf("destination: %w", err)
	}
	want, err := m.src.leases(ctx)
	if err != nil {
		return fmt.Errorf("source: %w", err)
	}
	for id := range want {
		// Normally, skip leases that the destination already has. With refreshTTLs, copy them anyway, in case a lease
		// was revoked and then granted again with a different TTL.
		if there[id] && !refreshTTLs {
			continue
		}
		ttl, err := m.src.ttl(ctx, id)
		if err != nil {
			return fmt.Errorf("source: %w", err)
		}
		if ttl > 0 {
			m.batch.grant(id, ttl)
		}
		if err := m.batch.flushLeases(ctx); err != nil {
			return err
		}
	}
	for id := range there {
		if !want[id] {
			m.batch.revoke(id)
		}
		if err := m.batch.flushLeases(ctx); err != nil {
			return err
		}
	}
	return nil
}

func (m *mirror) report(phase Phase) {
	m.cfg.Report(Progress{Phase: phase, Revision: m.batch.lastAcked, Source: m.head, Lag: m.lag, NoRoom: m.noRoom})
}
