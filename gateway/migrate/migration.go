package migrate

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/gateway/migrationpb"
	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/auth"
	"github.com/pebbledash/pebbledash/storage/route"
)

// Config configures a migration.
type Config struct {
	From, To Endpoint
	// Resources lists the resources that are copied by themselves. Unless OnlyResources is set, they are in other clusters than
	// From, and [Finish] merges them in.
	Resources []Resource
	// OnlyResources leaves all other keys behind. The Resources are then in From, and the destination may be in use.
	OnlyResources bool
	// EtcdPrefix is the prefix of the Resources' keys.
	EtcdPrefix route.Prefix
	// WorkDir is the directory for the source's snapshot, and for the file that queues the watched changes.
	WorkDir string
	// AllowsOpenDestination permits a destination that other machines read without a certificate, although the source demands one.
	AllowsOpenDestination bool
	Clock                 clock.Clock
	// Report is called often with the migration's progress.
	Report func(Progress)
	// OnRetry receives each error that causes a retry.
	OnRetry func(error)

	session *session
	// stoppedBy, if set, is returned unless the source still has the destination's last changes.
	stoppedBy error
	// mergedAt is the revision at which the main cluster's migration has finished, while the Resources are merged in, or 0.
	mergedAt int64
}

// forCommand prepares the configuration of [Run] or [Finish].
func (cfg Config) forCommand(ctx context.Context) (Config, error) {
	if len(cfg.From.URLs) == 0 {
		return cfg, errNoEndpoint
	}
	cfg.session = newSession(command{})
	// The destination gets the source's users. Until it has their latest change, either password may be the right one.
	switch from := cfg.From; {
	case from.User == "" || cfg.OnlyResources:
	case cfg.To.User == "":
		cfg.To.User = from.User
		cfg.To.Password = from.Password
		cfg.To.spare = []Endpoint{{}} // A certificate needs no login.
	default:
		cfg.To.spare = []Endpoint{from}
	}
	return cfg, cmp.Or(checkOneCluster(ctx, cfg.From, "--from"), checkOneCluster(ctx, cfg.To, "--to"))
}

// hasPassword reports whether the migration will be able to log in once the destination has the source's users.
func (cfg Config) hasPassword() bool { return cfg.From.User != "" || cfg.To.User != "" }

// migration holds the state of one migration attempt, including its connections to both clusters.
type migration struct {
	cfg      Config
	src, dst *cluster
	// url is the source's member.
	url     string
	source  *migrationpb.Source
	watch   pb.Watch_WatchClient
	spool   *spool
	batch   *batch
	workers sync.WaitGroup
	cancel  context.CancelFunc
	users   userCopier
	// witnesses has the last changes that were sent to the destination, and watched the last ones that were received.
	witnesses, watched witnesses
	// watchEnded is closed after the spool has been told of the watch's end.
	watchEnded <-chan struct{}
	// begun is closed when the destination is complete, and only the watch's changes remain.
	begun chan struct{}
	// sourceProcess is the source's migrationpb.StatusResponse.ProcessId, or 0.
	sourceProcess uint64

	// spaceWarning holds a warning if the destination is low on space, and is "" otherwise.
	spaceWarning string
	// The source's current revision and its compacted revision, as last seen.
	head, compacted int64
	// sentCompacted is the last compacted revision sent to the destination.
	sentCompacted int64
	lag           time.Duration
	// lastProgress is the last poll at which the destination was in step, or the watch had sent something.
	lastProgress time.Time
	// silentSince is when the first of the last polls has begun that the source has not answered, or zero.
	silentSince time.Time
	// hasCheckedLogins is set once a mirror knows whether the source takes certificates for logins. users.copyMu guards it.
	hasCheckedLogins bool
	// isResuming is set if an earlier attempt has begun the migration.
	isResuming bool
}

// Run copies the source until ctx ends or a permanent error occurs.
func Run(ctx context.Context, cfg Config) error {
	cfg, err := cfg.forCommand(ctx)
	if err != nil {
		return err
	}
	if cfg.OnlyResources {
		return withRetries(ctx, cfg, func(ctx context.Context, m *migration) error { return m.followResources(ctx) })
	}
	return withRetries(ctx, cfg, func(ctx context.Context, m *migration) error { return m.follow(ctx, 0) })
}

// prepare brings the destination to the source's current revision.
func (m *migration) prepare(ctx context.Context) error {
	unlock, err := m.lockWorkDir()
	if err != nil {
		return err
	}
	defer unlock()
	if err := m.begin(ctx); err != nil {
		return err
	}
	close(m.begun)
	m.spaceWarning = checkSpace(ctx, m.cfg.To)
	m.cfg.session.needsAllTTLs.Store(true)
	if err := m.cfg.session.beginFollowing(ctx); err != nil {
		return err
	}
	// The source may have advanced during a long copy.
	if err := m.poll(ctx); err != nil {
		return m.storeRest(err)
	}
	return m.follow(ctx, m.head)
}

// newMigration returns an attempt without connections, and its context.
func newMigration(ctx context.Context, cfg Config) (*migration, context.Context) {
	m := &migration{cfg: cfg, begun: make(chan struct{})}
	m.users.m = m
	ctx, m.cancel = context.WithCancel(ctx)
	return m, ctx
}

// openSource connects to the source cluster. The result has no connection to the destination yet.
func openSource(ctx context.Context, cfg Config, n int) (*migration, context.Context, error) {
	m, ctx := newMigration(ctx, cfg)
	if err := m.connectSource(ctx, n); err != nil {
		m.close()
		return nil, nil, fmt.Errorf("source: %w", markRefusal(err))
	}
	return m, ctx, nil
}

func (m *migration) connectSource(ctx context.Context, n int) (err error) {
	// A proxy without a server behind it holds all calls.
	ctx, cancel := context.WithTimeout(ctx, silenceTimeout)
	defer cancel()
	m.url = m.cfg.From.URLs[n%len(m.cfg.From.URLs)]
	if m.src, err = connect(ctx, m.cfg.From, n, grpc.WithChainUnaryInterceptor(oneCluster())); err != nil {
		return err
	}
	if m.src.age, err = m.src.findAge(ctx); err != nil {
		return err
	}
	head, err := m.src.head(ctx)
	if err != nil {
		return err
	}
	m.head = head.Revision
	m.source = &migrationpb.Source{ClusterId: head.ClusterId, Name: m.cfg.From.URLs[0], Overrides: m.cfg.resourcePrefixes()}
	// Only an administrator may list the roles.
	if _, err := m.src.auth.RoleList(ctx, &pb.AuthRoleListRequest{}); err != nil {
		return err
	}
	m.sourceProcess, err = m.src.findProduct(ctx)
	return err
}

func (m *migration) connectDestination(ctx context.Context, n int) error {
	dst, st, err := askStatus(ctx, m.cfg.To, n)
	if err != nil {
		return fmt.Errorf("destination: %w", err)
	}
	m.dst = dst
	m.dst.runsPebbledash = true
	m.users.have = st.Users
	m.users.isPassive = st.IsMirror && !m.cfg.To.isOwn()
	return nil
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
	if err := m.cfg.session.admit(ctx, m, st); err != nil {
		return err
	}
	if m.isResuming = st.On && st.Source.GetClusterId() == m.source.ClusterId; m.isResuming {
		err = m.resume(ctx, st)
	} else {
		err = m.copyNewSnapshot(ctx, false)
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
		(status.Code(err) == codes.FailedPrecondition && !isEtcdError(err, auth.ErrOutdated))
}

// resume continues an earlier migration from the destination's status.
func (m *migration) resume(ctx context.Context, st *migrationpb.StatusResponse) error {
	dstRevision := st.GetHeader().GetRevision()
	// The status comes last, so that its log has all the revisions.
	var src *pb.StatusResponse
	head, err := m.src.head(ctx)
	if err == nil {
		m.head = head.Revision
		m.compacted, err = m.src.compacted(ctx, 0)
	}
	if err == nil {
		src, err = m.src.status(ctx)
	}
	if err != nil {
		return fmt.Errorf("source: %w", err)
	}
	// A destination that admits nobody shows no witnesses either, except to its own process.
	if st.Users.GetOutdated() && !st.IsMirror && m.head >= dstRevision {
		if err := m.users.check(ctx); err != nil {
			return err
		}
	}
	file, saved := m.openSavedSnapshot(ctx, dstRevision)
	if file != nil {
		defer func() { _ = file.Close() }()
	}
	isProven, err := m.checkResumption(ctx, st, src, saved)
	if err != nil {
		return err
	}
	if !isProven && m.cfg.stoppedBy != nil {
		return fmt.Errorf("%w; now it is at revision %d, and has compacted the changes that would tell whether it is the old data again",
			m.cfg.stoppedBy, m.head)
	}
	// Rights must end even if the changes have to wait.
	if isProven {
		if err := m.users.start(ctx); err != nil {
			return err
		}
	}
	if err := m.cfg.session.checkRoom(0); err != nil {
		return err
	}
	// Avoid a download if a saved snapshot or a watch can supply the missing revisions. The source must still have all later changes.
	if file != nil && saved >= m.compacted && saved <= m.head && m.mayWatchAfter(saved, src) && m.watchFrom(ctx, saved+1) == nil {
		if err := m.copySnapshot(ctx, file, false); err != nil {
			return err
		}
		_, _, err := m.checkSource(ctx, m.witnesses.last(maxWitnesses))
		return err
	}
	if !isProven || m.cfg.session.needsSnapshot.Load() || !m.mayWatchAfter(dstRevision, src) {
		if file != nil {
			_ = file.Close() // Its space is needed.
		}
		return m.copyNewSnapshot(ctx, isProven)
	}
	if err := m.watchFrom(ctx, dstRevision+1); err != nil {
		return fmt.Errorf("source: %w", err)
	}
	if err := m.beginMigration(ctx, st.Base); err != nil {
		return err
	}
	return m.beginBatches(ctx)
}

// beginMigration makes the destination refuse its clients' writes. base is the source's compacted revision.
func (m *migration) beginMigration(ctx context.Context, base int64) error {
	st, err := m.dst.migration.Begin(ctx, &migrationpb.BeginRequest{Source: m.source, Base: base})
	if err != nil {
		return fmt.Errorf("destination: %w", err)
	}
	if len(st.Source.GetOverrides()) < len(m.source.Overrides) {
		return errOldDestination
	}
	return nil
}

// beginBatches opens the stream that sends changes to the destination. The stream continues from the destination's current
// revision.
func (m *migration) beginBatches(ctx context.Context) error {
	st, err := m.dst.migration.Status(ctx, &migrationpb.StatusRequest{})
	if err != nil {
		return fmt.Errorf("destination: %w", err)
	}
	leases, err := m.dst.leases(ctx)
	if err != nil {
		return fmt.Errorf("destination: %w", err)
	}
	stream, err := m.dst.migration.Mirror(ctx)
	if err != nil {
		return err
	}
	m.sentCompacted = st.CompactRevision
	m.batch = newBatch(m, stream, st.GetHeader().GetRevision())
	for id := range leases {
		m.batch.sentTTLs[id] = 0
	}
	return nil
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
	case len(st.Source.Overrides) > 0:
		return fmt.Errorf("%w with the main cluster (final revision: %d); \"pebbledash migrate finish\" merges its overrides, "+
			"and prints the flags for kube-apiserver", ErrFinished, st.FinishedRevision)
	}
	return fmt.Errorf("%w (final revision: %d); there is nothing left to copy", ErrFinished, st.FinishedRevision)
}
