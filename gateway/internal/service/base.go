package service

import (
	"context"
	"log/slog"
	"runtime/debug"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/pebbledash/pebbledash/gateway/internal/alarms"
	"github.com/pebbledash/pebbledash/gateway/internal/rpcerr"
	"github.com/pebbledash/pebbledash/gateway/internal/users"
	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/throttle"
)

// Position is the part of the store that response headers describe.
type Position interface {
	Revision() int64
	Term() uint64
}

// Base holds what all services need. Its exported fields do not change once the server runs.
type Base struct {
	Position  Position
	Users     *users.Authority
	Alarms    *alarms.Cache
	ClusterID uint64
	MemberID  uint64
	Log       *slog.Logger
	Clock     clock.Clock
	// Stopping is closed when the server begins to stop. Long-lived calls, such as watches, must then end.
	Stopping <-chan struct{}
	// Reserve waits for a fixed amount of the memory for requests. The caller must call release afterwards.
	Reserve func(ctx context.Context, bytes int) (release func(), err error)
	// Lend returns a context from whose evaluate.Memory a long copy may borrow. The caller must call release afterwards.
	Lend func(ctx context.Context) (_ context.Context, release func())

	copyFailures throttle.Throttle
}

// A CopyGuard returns the check to run before each chunk of a backup or snapshot is sent.
type CopyGuard func(by users.Caller, method string, totalBytes int64) (mayContinue func() error)

// IsStopping reports whether the server has begun to stop.
func (s *Base) IsStopping() bool {
	select {
	case <-s.Stopping:
		return true
	default:
		return false
	}
}

// ServeUntilStop runs a stream's receive loop until the loop returns, the call ends, or the server begins to stop.
func (s *Base) ServeUntilStop(ctx context.Context, method string, loop func() error) error {
	// Recv cannot be interrupted, so the loop runs on its own goroutine. Returning from the handler ends the stream,
	// which unblocks that goroutine.
	ended := make(chan error, 1)
	go func() {
		defer func() {
			if p := recover(); p != nil {
				ended <- s.PanicError(method, p)
			}
		}()
		ended <- loop()
	}()
	select {
	case err := <-ended:
		return err
	case <-ctx.Done():
		return ctx.Err()
	case <-s.Stopping:
		return rpctypes.ErrGRPCStopped
	}
}

// IsCorrupt reports whether a CORRUPT alarm is raised, for any member.
func (s *Base) IsCorrupt() bool { return s.Alarms.Current.Load().Corrupt }

// IsSelfCorrupt reports whether a CORRUPT alarm names this member. Such a member refuses reads.
func (s *Base) IsSelfCorrupt() bool {
	return s.Alarms.Current.Load().HasCorruptAlarm(s.MemberID)
}

// ActiveAlarms returns a description of each raised alarm.
func (s *Base) ActiveAlarms() (alarms []string) {
	for _, a := range s.Alarms.Current.Load().Members() {
		alarms = append(alarms, a.String())
	}
	return alarms
}

// StreamFailed logs and counts the failure of a stream, unless the client has merely disconnected.
func (s *Base) StreamFailed(ctx context.Context, err error, failures interface{ Inc() }) {
	if ctx.Err() != nil {
		s.Log.Debug("a client disconnected from its stream", slog.Any("error", err))
		return
	}
	s.Log.Warn("a watch or lease keep-alive stream failed", slog.Any("error", err))
	failures.Inc()
}

// CopyFailed logs that a backup or a snapshot was not sent. It throttles its lines, because a crowd of clients may fail at once.
func (s *Base) CopyFailed(kind string, progress slog.Attr, err error) {
	if skipped, ok := s.copyFailures.Allow(s.Clock.Now()); ok {
		s.Log.Warn("cannot send a copy of the store to a client",
			slog.String("kind", kind), progress, slog.Any("error", err), slog.Int("suppressed", skipped))
	}
}

// ChangesBytes is the memory that a call claims to stream changes.
const ChangesBytes = 2 << 20

// PanicError logs a handler's panic, and returns the error for the client. The request is not logged, because it may
// contain Secrets.
func (s *Base) PanicError(method string, p any) error {
	s.Log.Error("a request caused a panic; only this request failed",
		slog.String("method", method), slog.Any("panic", p), slog.String("stack", string(debug.Stack())))
	return rpcerr.ErrInternal
}

// Header returns a new response header with the given revision. 0 means the store's current revision.
func (s *Base) Header(revision int64) *pb.ResponseHeader {
	h := new(pb.ResponseHeader)
	s.FillHeader(h, revision)
	return h
}

// FillHeader sets all fields of h. A revision of 0 means the current revision. Any other revision must come
// from the store's answer to the request, so that a header never shows a revision that clients cannot read yet.
func (s *Base) FillHeader(h *pb.ResponseHeader, revision int64) {
	if revision == 0 {
		revision = s.Position.Revision()
	}
	h.ClusterId = s.ClusterID
	h.MemberId = s.MemberID
	h.Revision = revision
	h.RaftTerm = s.Position.Term()
}

// CheckPermission checks the caller against a rule. It needs no quorum; see [users.Authority.Check].
func (s *Base) CheckPermission(ctx context.Context, may users.Rule) error {
	_, err := s.Users.Check(ctx, may)
	return rpcerr.ToGRPC(err)
}

// CheckSerializable calls [users.Authority.CheckSerializable], and translates its error.
func (s *Base) CheckSerializable(ctx context.Context, may users.Rule) (users.Caller, error) {
	by, err := s.Users.CheckSerializable(ctx, may)
	return by, rpcerr.ToGRPC(err)
}

// CheckAdmin fails unless the caller is an administrator. Unlike CheckPermission, it also asks the cluster if this member
// knows no users, so use it for rare requests that change something. It needs no quorum.
func (s *Base) CheckAdmin(ctx context.Context) error {
	_, err := s.Users.CheckRecent(ctx, users.Admin)
	return rpcerr.ToGRPC(err)
}

// IdentifyAdmin returns the caller, or an error if the caller is not an administrator. It needs no quorum.
func (s *Base) IdentifyAdmin(ctx context.Context) (users.Caller, error) {
	by, err := s.Users.Check(ctx, users.Admin)
	return by, rpcerr.ToGRPC(err)
}
