package migrate

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/gateway/migrationpb"
	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// Config configures a migration.
type Config struct {
	From, To Endpoint
	// WorkDir is the directory for the source's snapshot, and for the file that queues the watched changes.
	WorkDir string
	Clock   clock.Clock
	// Report is called often with the migration's progress.
	Report func(Progress)
	// OnRetry receives each error that causes a retry.
	OnRetry func(error)

	// mirror is nil unless a [Mirror] runs the migration.
	mirror *Mirror
}

// migration holds the state of one migration attempt, including its connections to both clusters.
type migration struct {
	cfg      Config
	src, dst *cluster
	source   *migrationpb.Source
	watch    pb.Watch_WatchClient
	spool    *spool
	batch    *batch
	workers  sync.WaitGroup
	cancel   context.CancelFunc

	// spaceWarning holds a warning if the destination is low on space, and is "" otherwise.
	spaceWarning string
	// The source's current revision and its compacted revision, as last seen.
	head, compacted int64
	// sentCompacted is the last compacted revision sent to the destination.
	sentCompacted int64
	lag           time.Duration
	// lastProgress is the last poll at which the destination was in step, or the watch had sent something.
	lastProgress time.Time
	// needsSnapshot is set if this attempt must catch up from a snapshot of the source. See callsForSnapshot.
	needsSnapshot bool
	// quietIndex is the source's raft index at which a mirror has last found its users equal.
	quietIndex uint64
	// isWorkDirLocked is set while prepare holds the lock of the work directory.
	isWorkDirLocked bool
	// isResuming is set if an earlier attempt has begun the migration.
	isResuming bool
}

// Run mirrors the source until ctx ends or a permanent error occurs.
func Run(ctx context.Context, cfg Config) error {
	return withRetries(ctx, cfg, func(ctx context.Context, m *migration) error { return m.follow(ctx, 0) })
}

// prepare brings the destination to the source's current revision.
func (m *migration) prepare(ctx context.Context) error {
	unlock, err := m.lockWorkDir()
	if err != nil {
		return err
	}
	m.isWorkDirLocked = true
	defer func() {
		m.isWorkDirLocked = false
		unlock()
	}()
	if err := m.begin(ctx); err != nil {
		return err
	}
	m.spaceWarning = checkSpace(ctx, m.cfg.To)
	if err := m.cfg.mirror.beginFollowing(ctx, m); err != nil {
		return err
	}
	// The source may have advanced during a long copy.
	if err := m.poll(ctx); err != nil {
		_ = m.copyWatched() // The source may be gone for good, so store its last changes.
		return err
	}
	return m.follow(ctx, m.head)
}

// openSource connects to the source cluster. The result has no connection to the destination yet.
func openSource(ctx context.Context, cfg Config, n int) (*migration, context.Context, error) {
	m := &migration{cfg: cfg}
	ctx, m.cancel = context.WithCancel(ctx)
	if err := m.connectSource(ctx, n); err != nil {
		m.close()
		return nil, nil, fmt.Errorf("source: %w", err)
	}
	return m, ctx, nil
}

func (m *migration) connectSource(ctx context.Context, n int) (err error) {
	if m.src, err = connect(ctx, m.cfg.From, n); err != nil {
		return err
	}
	if m.cfg.mirror != nil {
		if err := m.src.checkSupported(ctx); err != nil {
			return err
		}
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

func (m *migration) close() {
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
func (m *migration) begin(ctx context.Context) error {
	st, err := m.dst.migration.Status(ctx, &migrationpb.StatusRequest{})
	if err != nil {
		return fmt.Errorf("destination: %w", err)
	}
	if err := m.checkNotFinished(ctx, st); err != nil {
		return err
	}
	if s := m.cfg.mirror; s != nil {
		if known := st.Source.GetClusterId(); known != 0 && known != m.source.ClusterId {
			return fmt.Errorf("the source was cluster %s, and is now %s: %w", member.FormatID(known), member.FormatID(m.source.ClusterId), errOtherCluster)
		}
		// This member may be gone before the copy is done.
		if err := s.learnMembers(ctx, m); err != nil {
			return fmt.Errorf("source: %w", err)
		}
	} else if st.GetHeader().GetClusterId() == m.source.ClusterId {
		return errors.New("the source and the destination have the same cluster ID; if they are different clusters, " +
			"create the destination with another --initial-cluster-token")
	}
	if m.isResuming = st.On && st.Source.GetClusterId() == m.source.ClusterId; m.isResuming {
		err = m.resume(ctx, st)
	} else {
		err = m.copyNewSnapshot(ctx)
	}
	if err != nil && !needsFreshStart(err) {
		return err // The next attempt can continue with the downloaded snapshot.
	}
	// Even if this run fetched no snapshot, a killed run may have left one behind.
	return errors.Join(err, removeSnapshot(m.snapshotPath()))
}

// needsFreshStart reports whether err rules out continuing with the same snapshot of the source. This is so if the
// changes of one revision do not fit into a batch, if the source was restored, or if the destination refuses the
// migration.
func needsFreshStart(err error) bool {
	return errors.Is(err, errTooLarge) || errors.Is(err, errRestored) || errors.Is(err, errRoutesMiss) ||
		status.Code(err) == codes.FailedPrecondition
}

// errRestored means that the source has lost changes that were already copied to the destination.
var errRestored = errors.New("the source cluster was restored or replaced")

// errOtherCluster is the errRestored of a source that has another cluster ID.
var errOtherCluster = fmt.Errorf("%w", errRestored)

// resume continues an earlier migration from the destination's status.
func (m *migration) resume(ctx context.Context, st *migrationpb.StatusResponse) error {
	dstRevision := st.GetHeader().GetRevision()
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
	if seen := copiedCompaction(st); max(m.compacted, mvcc.FirstRevision) < seen {
		return fmt.Errorf("the source had compacted revision %d, and now has not: %w", seen, errRestored)
	}
	// Avoid a download if a saved snapshot or a watch can supply the missing revisions.
	if file, last := m.openSavedSnapshot(ctx, dstRevision); file != nil {
		// The source must still have all later changes.
		if last >= m.compacted && last <= m.head && m.watchFrom(ctx, last+1) == nil {
			if err := m.copySnapshot(ctx, file); err != nil {
				return err
			}
			return m.checkContinuity(ctx)
		}
		_ = file.Close()
	}
	if m.needsSnapshot || dstRevision == mvcc.FirstRevision || dstRevision < m.compacted {
		return m.copyNewSnapshot(ctx)
	}
	if err := m.watchFrom(ctx, dstRevision+1); err != nil {
		return fmt.Errorf("source: %w", err)
	}
	if err := m.beginBatches(ctx, st.Base); err != nil {
		return err
	}
	return m.checkContinuity(ctx)
}

// beginBatches opens the stream that sends changes to the destination. The stream continues from the
// destination's current revision.
func (m *migration) beginBatches(ctx context.Context, base int64) error {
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
func (m *migration) checkNotFinished(ctx context.Context, st *migrationpb.StatusResponse) error {
	if st.On || st.FinishedRevision == 0 || st.Source.GetClusterId() != m.source.ClusterId {
		return nil
	}
	// Check for writes that reached the source after the migration ended. "migrate finish" normally reports them, but
	// it may have been killed first.
	switch lostRevisions, err := m.countLost(ctx, st.FinishedRevision); {
	case err != nil:
		return fmt.Errorf("source: %w", err)
	case lostRevisions > 0:
		return fmt.Errorf("%w, but clients wrote to the source after revision %d; "+
			"the destination is missing %d revision(s)",
			ErrFinished, st.FinishedRevision, lostRevisions)
	}
	return fmt.Errorf("%w (final revision: %d); there is nothing left to mirror", ErrFinished, st.FinishedRevision)
}
