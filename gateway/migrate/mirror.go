package migrate

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"sync"
	"syscall"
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
	// lookInterval is how often the source is asked how far it is.
	lookInterval = time.Second
	// followLooks is how many of these go by between two looks at leases and
	// compactions.
	followLooks = 5
	// retryInterval is how long after a failure of a connection the next is made.
	retryInterval = time.Second
)

// Config of a migration.
type Config struct {
	From, To Endpoint
	// WorkDir is where the snapshot is, and what was watched.
	WorkDir string
	Clock   clock.Clock
	// Report is told how far it is, often, and Retrying of each failure after which it
	// is tried again.
	Report   func(Progress)
	Retrying func(error)
}

// Phase is what a migration does.
type Phase string

// The phases, in order.
const (
	Fetching  Phase = "fetching the snapshot"
	Replaying Phase = "replaying the snapshot"
	CatchUp   Phase = "catching up"
	InStep    Phase = "in step"
)

// Progress is how far a migration is.
type Progress struct {
	Phase Phase
	// Revision is the destination's, Source the source's; 0 is not known.
	Revision, Source int64
	// Bytes of the snapshot have come, Of is how many it has.
	Bytes, Of int64
	// Lag is the time from when a change was seen at the source until it was there at
	// the destination, for the last that were.
	Lag time.Duration
	// NoRoom says why the destination would soon refuse writes. Finish fails unless it is empty.
	NoRoom string
}

// mirror is one attempt: connections to both sides, and what is under way.
type mirror struct {
	cfg      Config
	src, dst *cluster
	source   *migrationpb.Source
	watch    pb.Watch_WatchClient
	spool    *spool
	batch    *batch
	workers  sync.WaitGroup
	cancel   context.CancelFunc

	// noRoom is as in Progress.
	noRoom string
	// head is what the source was at when it was looked at, compacted where it is
	// compacted as far as is known, and told up to where the destination was told of it.
	head, compacted, told int64
	lag                   time.Duration
	// revision is that of the last change which was watched, sub its place there.
	revision, sub int64
}

// Run mirrors until ctx ends, or something fails that will not be mended by trying
// again.
func Run(ctx context.Context, cfg Config) error {
	return attempts(ctx, cfg, func(ctx context.Context, m *mirror) error { return m.follow(ctx, 0) })
}

// attempts calls do with a mirror that is at the end of what was watched or replayed,
// and again after failures of the network and of members.
func attempts(ctx context.Context, cfg Config, do func(context.Context, *mirror) error) error {
	for n := 0; ; n++ {
		err := attempt(ctx, cfg, n, do)
		// Authentication may be switched on meanwhile, which asks for a token: the end of a
		// migration does that.
		unknown := cfg.To.User != "" && err != nil && strings.HasSuffix(err.Error(), rpctypes.ErrorDesc(rpctypes.ErrGRPCUserEmpty))
		if err == nil || ctx.Err() != nil || !isPassing(err) && !unknown {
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

// passingError is a failure that the next attempt mends.
type passingError string

func (e passingError) Error() string { return string(e) }

// isPassing reports whether an error is one of a connection, or of a moment.
func isPassing(err error) bool {
	if errors.Is(err, io.EOF) || errors.As(err, new(passingError)) {
		return true
	}
	s, ok := status.FromError(err)
	if !ok {
		return false
	}
	switch s.Code() {
	case codes.Unavailable, codes.DeadlineExceeded, codes.Canceled, codes.Aborted, codes.Unauthenticated,
		codes.NotFound, codes.Internal:
		// NotFound is a lease that another mirror has taken away: it is granted again.
		return true
	default:
		return false
	}
}

func attempt(ctx context.Context, cfg Config, n int, do func(context.Context, *mirror) error) (err error) {
	m, ctx, err := open(ctx, cfg, n)
	if err != nil {
		return err
	}
	defer m.close()
	if err = m.prepare(ctx); err == nil {
		err = do(ctx, m)
	}
	if status.Code(err) == codes.FailedPrecondition {
		// The destination refuses the changes that follow the end of the migration.
		st, failed := m.dst.migration.Status(ctx, &migrationpb.StatusRequest{})
		if failed != nil {
			return fmt.Errorf("destination: %w", failed)
		}
		return cmp.Or(m.isFinished(st), err)
	}
	return err
}

// prepare brings the destination to the source's present revision. It locks the work directory for that
// long, so that a second command neither writes to the same snapshot nor fetches one that is not needed.
func (m *mirror) prepare(ctx context.Context) error {
	dir, err := os.Open(m.cfg.WorkDir)
	if err != nil {
		return err
	}
	defer func() { _ = dir.Close() }()
	// Some network file systems can't lock a directory. There the snapshot's hash reveals a collision.
	if err := syscall.Flock(int(dir.Fd()), syscall.LOCK_EX|syscall.LOCK_NB); errors.Is(err, syscall.EWOULDBLOCK) {
		return passingError("another migration in the work directory is still copying")
	}
	if err := m.begin(ctx); err != nil {
		return err
	}
	m.noRoom = noRoom(ctx, m.cfg.To)
	// The source has moved on during a long copy.
	head, err := m.src.head(ctx)
	if err != nil {
		return fmt.Errorf("source: %w", err)
	}
	m.head = head.Revision
	return m.follow(ctx, m.head)
}

// open connects to both sides.
func open(ctx context.Context, cfg Config, n int) (*mirror, context.Context, error) {
	m := &mirror{cfg: cfg}
	ctx, m.cancel = context.WithCancel(ctx)
	err := func() (err error) {
		if m.src, err = connect(ctx, cfg.From, n); err != nil {
			return fmt.Errorf("source: %w", err)
		}
		if m.dst, err = connect(ctx, cfg.To, n); err != nil {
			return fmt.Errorf("destination: %w", err)
		}
		m.dst.ours = true
		head, err := m.src.head(ctx)
		if err != nil {
			return fmt.Errorf("source: %w", err)
		}
		m.head = head.Revision
		m.source = &migrationpb.Source{ClusterId: head.ClusterId, Name: cfg.From.URLs[0]}
		if m.src.ours, err = m.src.isPebbledash(ctx); err != nil {
			return fmt.Errorf("source: %w", err)
		}
		m.spool, err = newSpool(cfg.WorkDir)
		return err
	}()
	if err != nil {
		m.close()
		return nil, nil, err
	}
	return m, ctx, nil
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

// begin begins a migration, or goes on with one. When it returns, the destination has everything before
// the first revision that is watched.
func (m *mirror) begin(ctx context.Context) error {
	st, err := m.dst.migration.Status(ctx, &migrationpb.StatusRequest{})
	if err != nil {
		return fmt.Errorf("destination: %w", err)
	}
	if err := m.isFinished(st); err != nil {
		return err
	}
	if st.On && st.Source.GetClusterId() == m.source.ClusterId {
		err = m.resume(ctx, st.GetHeader().GetRevision(), st.Base)
	} else {
		err = m.copyNewSnapshot(ctx)
	}
	if err != nil {
		return err
	}
	// It is not needed any more. A killed migration may have left it, too.
	return removeSnapshot(m.snapshotPath())
}

// errRestored means that the source has lost changes which the destination has.
var errRestored = errors.New("it was restored or replaced; empty the destination and start over")

// resume continues a migration whose destination is at a revision. It takes the missing changes from
// the snapshot that was kept, or else from the source's history, or else from a new snapshot.
func (m *mirror) resume(ctx context.Context, at, base int64) error {
	head, err := m.src.head(ctx)
	if err == nil {
		m.compacted, err = m.src.compacted(ctx, 0)
	}
	if err != nil {
		return fmt.Errorf("source: %w", err)
	}
	if m.head = head.Revision; m.head < at {
		return fmt.Errorf("the source is at revision %d, behind the destination at %d: %w", m.head, at, errRestored)
	}
	if file := m.keptSnapshot(ctx, at); file != nil {
		return m.copySnapshot(ctx, file)
	}
	if at == mvcc.FirstRevision || at < m.compacted {
		return m.copyNewSnapshot(ctx)
	}
	if err := m.watchFrom(ctx, at+1); err != nil {
		return fmt.Errorf("source: %w", err)
	}
	return m.beginBatches(ctx, base)
}

// beginBatches has the destination take changes, from its revision on.
func (m *mirror) beginBatches(ctx context.Context, base int64) error {
	st, err := m.dst.migration.Begin(ctx, &migrationpb.BeginRequest{Source: m.source, Base: base})
	if err != nil {
		return fmt.Errorf("destination: %w", err)
	}
	m.told = st.CompactRevision
	m.batch, err = m.newBatch(ctx, st.GetHeader().GetRevision())
	return err
}

// ErrFinished says that a migration has come to its end.
var ErrFinished = errors.New("the migration was finished")

// isFinished returns ErrFinished if the migration from this source is.
func (m *mirror) isFinished(st *migrationpb.StatusResponse) error {
	if st.On || st.FinishedRevision == 0 || st.Source.GetClusterId() != m.source.ClusterId {
		return nil
	}
	return fmt.Errorf("%w, at revision %d: there is nothing to mirror any more", ErrFinished, st.FinishedRevision)
}

// tellCompacted has the destination follow a compaction, once it is there.
func (m *mirror) tellCompacted() {
	if m.compacted > m.told && m.compacted <= m.batch.after {
		m.batch.next.CompactRevision, m.told = m.compacted, m.compacted
	}
}

// follow mirrors what is watched, until the destination is at revision until; 0 is for
// ever.
func (m *mirror) follow(ctx context.Context, until int64) error {
	ticker := m.cfg.Clock.NewTicker(lookInterval)
	defer ticker.Stop()
	for looks := 0; ; {
		if err := m.mirrorWatched(ctx); err != nil {
			return err
		}
		if until > 0 && m.batch.answered >= until {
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
		if m.src.ours && m.head > m.batch.answered {
			// Revisions without changes are told by nothing else.
			err := m.watch.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_ProgressRequest{}})
			if err != nil {
				return err
			}
		}
		if looks++; looks%followLooks == 0 {
			if err := m.followOthers(ctx); err != nil {
				return err
			}
		}
	}
}

func (m *mirror) phase() Phase {
	if m.batch.answered >= m.head {
		return InStep
	}
	return CatchUp
}

// mirrorWatched mirrors everything that was watched so far.
func (m *mirror) mirrorWatched(ctx context.Context) error {
	for {
		r, came, err := m.spool.take()
		if err != nil {
			return err
		}
		if r == nil {
			return m.batch.drain(ctx)
		}
		for _, e := range r.Events {
			if e.Kv.ModRevision == m.revision {
				m.sub++
			} else {
				m.revision, m.sub = e.Kv.ModRevision, 0
			}
			if err := m.batch.add(ctx, m.revision, m.sub, e.Kv, e.Type == mvccpb.Event_DELETE, came); err != nil {
				return err
			}
		}
		// NB: an etcd's progress may be told before the last events were (etcd 15220); but
		// its revisions have no gaps.
		if at := r.Header.GetRevision(); m.src.ours && len(r.Events) == 0 && at > max(m.batch.after, m.batch.answered) {
			if err := m.batch.jump(ctx, at); err != nil {
				return err
			}
		}
		m.report(m.phase())
	}
}

// followOthers follows what has no events: leases and compactions.
func (m *mirror) followOthers(ctx context.Context) error {
	st, err := m.dst.migration.Status(ctx, &migrationpb.StatusRequest{})
	if err != nil {
		return fmt.Errorf("destination: %w", err)
	}
	if err := m.isFinished(st); err != nil {
		return err
	}
	if st.NoRoom != "" || m.noRoom != "" {
		m.noRoom = noRoom(ctx, m.cfg.To)
	}
	compacted, err := m.src.compacted(ctx, m.compacted)
	if err != nil {
		return fmt.Errorf("source: %w", err)
	}
	m.compacted = max(m.compacted, compacted)
	m.tellCompacted()
	if err := m.followLeases(ctx, false); err != nil {
		return err
	}
	return m.batch.drain(ctx)
}

// followLeases grants and revokes what was at the source. With all it also asks for
// the TTL of leases that the destination has: one may have been granted anew.
func (m *mirror) followLeases(ctx context.Context, all bool) error {
	there, err := m.dst.leases(ctx)
	if err != nil {
		return fmt.Errorf("destination: %w", err)
	}
	want, err := m.src.leases(ctx)
	if err != nil {
		return fmt.Errorf("source: %w", err)
	}
	for id := range want {
		if there[id] && !all {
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
	m.cfg.Report(Progress{Phase: phase, Revision: m.batch.answered, Source: m.head, Lag: m.lag, NoRoom: m.noRoom})
}
