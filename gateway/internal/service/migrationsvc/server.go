package migrationsvc

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"slices"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/gateway/internal/rpcerr"
	"github.com/pebbledash/pebbledash/gateway/internal/service"
	"github.com/pebbledash/pebbledash/gateway/internal/users"
	"github.com/pebbledash/pebbledash/gateway/migrationpb"
	"github.com/pebbledash/pebbledash/storage/auth"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

const (
	// finishedRow is the row of member.MigrationTable that describes the last finished migration.
	finishedRow = "finished"
	// abortedRow is the row of member.MigrationTable that describes an aborted migration. The row is read only to find
	// the revision at which the complete history begins.
	abortedRow = "aborted"
	// maxImportBytes limits the size of one batch of changes that a migration sends. All changes of a revision must fit
	// into one batch. The limit must be below peer.MaxPayloadBytes, because a member may forward the batch to the
	// sequencer.
	maxImportBytes = 32 << 20
	// MaxImports limits the concurrent Mirror streams, to bound their memory. A migration uses one stream, but may
	// reconnect before the server notices that the old stream is broken.
	MaxImports = 4
	// maxSourceName limits the length of the source cluster's name, together with its overrides.
	maxSourceName = 4 << 10
)

// Store is the part of gateway.Store that this package uses.
type Store interface {
	SightingStore
	PurgeStore
	Do(ctx context.Context, op evaluate.Op, checked evaluate.TableVersion) (evaluate.Result, error)
	ReadIndex(ctx context.Context) (revision int64, err error)
	Revision() int64
	Compacted() int64
	Leases(ctx context.Context) ([]int64, error)
	Records(table string) (version int64, rows map[string][]byte, err error)
	LinearizableRecords(ctx context.Context, table string) (version int64, rows map[string][]byte, err error)
	WriteRecords(ctx context.Context, table string, version int64, writes []mvcc.RecordWrite) (now int64, err error)
}

// Server serves the Migration service. Only administrators may call it.
type Server struct {
	*service.Base
	migrationpb.UnsafeMigrationServer
	Store Store
	// See gateway.Config for these settings.
	RequestTimeout time.Duration

	// LowSpaceWarning returns a warning if a quota is nearly used up, or "".
	LowSpaceWarning func() string
	// Imports is a semaphore that limits the Mirror streams. Its capacity must be MaxImports.
	Imports chan struct{}
	// OwnMirror is nil unless the member is a mirror.
	OwnMirror Mirror
	// ProcessID is random, and not 0.
	ProcessID uint64
}

// withMigrationRecords checks that the client is an administrator, and then calls fn with the current migration
// records. If the records change meanwhile and fn fails for that reason, fn is called again with the new records.
func (s *Server) withMigrationRecords(ctx context.Context, fn func(context.Context, migrations) error) error {
	if _, err := s.Users.CheckLatest(ctx, users.Admin); err != nil {
		return rpcerr.ToGRPC(err)
	}
	bounded, cancel := context.WithTimeout(ctx, s.RequestTimeout)
	defer cancel()
	for {
		m, err := currentMigrations(bounded, s.Store)
		if err == nil {
			err = fn(bounded, m)
		}
		if !errors.Is(err, evaluate.ErrRecordsChanged) {
			return rpcerr.ToGRPC(rpcerr.TranslateTimeout(ctx, err))
		}
	}
}

// Begin starts or resumes a migration. A migration can start only in an empty cluster.
func (s *Server) Begin(ctx context.Context, r *migrationpb.BeginRequest) (*migrationpb.StatusResponse, error) {
	from := r.GetSource()
	if from.GetClusterId() == 0 || len(from.GetName())+len(strings.Join(from.GetOverrides(), ",")) > maxSourceName || r.Base < 0 {
		return nil, status.Error(codes.InvalidArgument, "pebbledash: invalid request to begin a migration: "+
			"the source cluster ID is missing, the source name is too long, or the base revision is negative")
	}
	// A mirror of a promoted mirror has its ID. It cannot mirror itself, because it serves no keys before it has a copy.
	if from.ClusterId == s.ClusterID && s.OwnMirror == nil {
		return nil, status.Error(codes.InvalidArgument, "pebbledash: the source of the migration is this cluster itself")
	}
	err := s.withMigrationRecords(ctx, func(ctx context.Context, m migrations) error {
		switch {
		case m.running == nil && s.OwnMirror != nil:
			return evaluate.ErrNotMigrating // A promoted mirror never follows again.
		case m.running != nil && m.running.ClusterID == 0:
			// Reserve has checked that the cluster is empty.
			first := &migrationRecord{ClusterID: from.ClusterId, Name: from.Name, Base: r.Base, Empty: true, IsMirror: true}
			return s.writeRow(ctx, m, member.MigrationOn, first)
		case m.running == nil:
			// Check that this cluster is empty before starting the migration. A running migration blocks client writes,
			// so it would disrupt a cluster that is in use.
			if contents, err := s.contents(ctx); err != nil || contents != "" {
				return cmp.Or(err, errNotEmpty(contents))
			}
			m.running = &migrationRecord{ClusterID: from.ClusterId, Name: from.Name, Base: r.Base}
			if err := s.writeRow(ctx, m, member.MigrationOn, m.running); err != nil {
				return err
			}
			m.version++
		case m.running.ClusterID != from.ClusterId:
			return MigratingError(s.Store)
		}
		// Overrides are only added, so that no later command finishes without one.
		known := len(m.running.Overrides)
		m.running.Overrides = slices.Compact(slices.Sorted(slices.Values(slices.Concat(m.running.Overrides, from.Overrides))))
		hasGap := r.Base > max(m.running.Base, m.running.GapEnd, s.Store.Revision())
		if hasGap {
			// The source cluster compacted some revisions before they could be copied.
			m.running.addGap(s.Store.Revision(), r.Base, s.Clock.Now())
		}
		if hasGap || len(m.running.Overrides) > known {
			if err := s.writeRow(ctx, m, member.MigrationOn, m.running); err != nil {
				return err
			}
			m.version++
		}
		if m.running.Empty {
			return nil
		}
		// Client writes that arrived just before the migration may still be in flight. To wait for them, send a
		// no-op write. Then check again that the cluster is empty.
		if _, err := s.Store.Do(ctx, &evaluate.Import{After: mvcc.FirstRevision}, evaluate.TableVersion{}); err != nil {
			return err
		}
		contents, err := s.contents(ctx)
		if err != nil {
			return err
		}
		if contents != "" {
			if err := s.writeRow(ctx, m, member.MigrationOn, nil); err != nil {
				return err
			}
			return errNotEmpty(contents)
		}
		m.running.Empty = true
		if err := s.writeRow(ctx, m, member.MigrationOn, m.running); err != nil {
			return err
		}
		s.Log.Info("started a migration", slog.String("source", m.running.Name), slog.String("cluster", member.FormatID(m.running.ClusterID)))
		return nil
	})
	if err != nil {
		return nil, err
	}
	return s.Status(ctx, &migrationpb.StatusRequest{})
}

func errNotEmpty(contents string) error {
	return status.Errorf(codes.FailedPrecondition, "pebbledash: cannot start the migration: the destination "+
		"must be a new, unused cluster, but it has %s", contents)
}

// contents returns a short description of the data in the cluster, or "" if the cluster is empty.
func (s *Server) contents(ctx context.Context) (string, error) {
	revision, err := s.Store.ReadIndex(ctx)
	if err != nil {
		return "", err
	}
	if revision > mvcc.FirstRevision || s.Store.Compacted() > 0 {
		return fmt.Sprintf("reached revision %d", revision), nil
	}
	leases, err := s.Store.Leases(ctx)
	if err != nil {
		return "", err
	}
	_, accounts, err := s.Store.LinearizableRecords(ctx, auth.Table)
	switch {
	case err != nil:
		return "", err
	case len(leases) > 0:
		return fmt.Sprintf("%d leases", len(leases)), nil
	case len(accounts) > 0:
		return "users or roles", nil
	}
	return "", nil
}

// Status returns the progress of the migration. The call is linearizable.
func (s *Server) Status(ctx context.Context, _ *migrationpb.StatusRequest) (*migrationpb.StatusResponse, error) {
	by, err := s.Users.CheckLatest(users.DespiteOutdated(ctx), users.Admin)
	if err != nil {
		return nil, rpcerr.ToGRPC(err)
	}
	revision, err := s.Store.ReadIndex(ctx)
	if err != nil {
		return nil, rpcerr.ToGRPC(err)
	}
	m, err := currentMigrations(ctx, s.Store)
	if err != nil {
		return nil, rpcerr.ToGRPC(err)
	}
	resp := &migrationpb.StatusResponse{
		Header: s.Header(revision), CompactRevision: s.Store.Compacted(), Users: describeUsers(by.State), ProcessId: s.ProcessID,
		NoRoom: s.LowSpaceWarning(),
	}
	record := m.finished
	if m.running != nil {
		record = m.running
		resp.On = true
		resp.IsMirror = record.IsMirror
	}
	if record != nil {
		resp.Source = &migrationpb.Source{ClusterId: record.ClusterID, Name: record.Name, Overrides: record.Overrides}
		resp.Base = record.Base
		resp.FinishedRevision = record.Revision
		resp.GapEnd = record.GapEnd
		for _, g := range record.Gaps {
			resp.Gaps = append(resp.Gaps, &migrationpb.Gap{From: g.From, To: g.To, TimeUnixMs: time.Unix(g.Time, 0).UnixMilli()})
		}
	}
	return resp, s.describePurges(resp)
}

// Mirror receives batches of changes from the migration's source, and applies them in order.
func (s *Server) Mirror(stream grpc.BidiStreamingServer[migrationpb.MirrorRequest, migrationpb.MirrorResponse]) error {
	return s.ServeUntilStop(stream.Context(), migrationpb.Migration_Mirror_FullMethodName, func() error { return s.importBatches(stream) })
}

func (s *Server) importBatches(stream grpc.BidiStreamingServer[migrationpb.MirrorRequest, migrationpb.MirrorResponse]) error {
	// Check the permission before reading any batch. The loop below repeats the check for each batch.
	if err := s.CheckPermission(stream.Context(), users.Admin); err != nil {
		return err
	}
	select {
	case s.Imports <- struct{}{}:
		defer func() { <-s.Imports }()
	default:
		return status.Errorf(codes.ResourceExhausted, "pebbledash: too many migration streams (limit %d)", MaxImports)
	}
	ctx := stream.Context()
	// A mirror's own batches are never forwarded, so a revision may have any size, and take any time.
	isOwn := users.IsOwner(ctx)
	for {
		op, clusterID, err := receiveImport(stream, isOwn)
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err == nil {
			err = s.CheckPermission(ctx, users.Admin)
		}
		if err != nil {
			return err
		}
		m, err := localMigrations(s.Store)
		if err == nil {
			err = m.checkSource(clusterID)
		}
		if err == nil && s.IsCorrupt() {
			err = rpctypes.ErrGRPCCorrupt
		}
		if err == nil && op.Check() != nil {
			err = status.Error(codes.InvalidArgument, op.Check().Error())
		}
		if err != nil {
			return rpcerr.ToGRPC(err)
		}
		res, err := s.apply(ctx, op, isOwn)
		if err != nil {
			return rpcerr.ToGRPC(err)
		}
		if err := stream.Send(&migrationpb.MirrorResponse{Revision: res.Revision}); err != nil {
			return err
		}
	}
}

func (s *Server) apply(ctx context.Context, op *evaluate.Import, isUnbounded bool) (evaluate.Result, error) {
	if !isUnbounded {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, s.RequestTimeout)
		defer cancel()
	}
	return s.Store.Do(ctx, op, evaluate.TableVersion{})
}

// receiveImport receives the messages of one batch.
func receiveImport(
	stream grpc.BidiStreamingServer[migrationpb.MirrorRequest, migrationpb.MirrorResponse], isUnbounded bool,
) (*evaluate.Import, uint64, error) {
	var r migrationpb.MirrorRequest
	if err := stream.RecvMsg(&r); err != nil {
		return nil, 0, err
	}
	op := &evaluate.Import{After: r.After, Revokes: r.Revokes, Compact: r.CompactRevision}
	for _, g := range r.Grants {
		op.Grants = append(op.Grants, evaluate.LeaseGrant{ID: g.Id, TTL: g.Ttl})
	}
	clusterID := r.ClusterId
	for {
		appendImported(op, r.Revisions)
		if !isUnbounded && evaluate.Size(op) > maxImportBytes {
			// NB: gateway/migrate recognizes this error by the word "batch".
			return nil, 0, status.Errorf(codes.ResourceExhausted,
				"pebbledash: a batch of migrated changes exceeds the limit of %d bytes", maxImportBytes)
		}
		if !r.More {
			return op, clusterID, nil
		}
		r.Reset()
		if err := stream.RecvMsg(&r); err != nil {
			return nil, 0, err
		}
	}
}

// appendImported appends revisions to op. It merges the parts of a revision that was split across messages.
func appendImported(op *evaluate.Import, revisions []*migrationpb.Revision) {
	for _, rev := range revisions {
		n := len(op.Revisions)
		if n == 0 || op.Revisions[n-1].Revision != rev.Revision {
			op.Revisions = append(op.Revisions, evaluate.ImportedRevision{Revision: rev.Revision})
			n++
		}
		to := &op.Revisions[n-1]
		for _, c := range rev.Changes {
			to.Changes = append(to.Changes, evaluate.ImportedChange{
				Sub: c.Sub, Key: c.Key, Value: c.Value, Create: c.CreateRevision, Version: c.Version, Lease: c.Lease, Deleted: c.Deleted,
			})
		}
	}
}

// Finish copies the source cluster's users and ends the migration.
func (s *Server) Finish(ctx context.Context, r *migrationpb.FinishRequest) (*migrationpb.FinishResponse, error) {
	var revision int64
	err := s.withMigrationRecords(ctx, func(ctx context.Context, m migrations) error {
		if m.running == nil && m.finished != nil && m.finished.ClusterID == r.ClusterId && m.finished.Revision == r.Revision {
			return nil // An earlier call finished the migration, but its answer was lost.
		}
		err := m.checkSource(r.ClusterId)
		if err == nil {
			revision, err = s.Store.ReadIndex(ctx)
		}
		if err == nil && revision != r.Revision {
			err = status.Errorf(codes.FailedPrecondition, "pebbledash: cannot finish the migration: the destination is at revision %d, but the request expects revision %d", revision, r.Revision)
		}
		if err == nil && s.IsCorrupt() {
			err = rpctypes.ErrGRPCCorrupt
		}
		if warning := s.LowSpaceWarning(); err == nil && warning != "" {
			err = status.Error(codes.ResourceExhausted, "pebbledash: not enough free quota: "+warning)
		}
		if err == nil {
			// The imported users and roles take effect immediately. So if a later step fails, the client must log in
			// as the source cluster's administrator before it retries.
			err = s.importUsers(ctx, r.Users)
		}
		if err != nil {
			return err
		}
		end := *m.running
		end.Revision = revision
		if err := s.writeRow(ctx, m, finishedRow, &end); err != nil {
			return err
		}
		s.Log.Info("finished a migration", slog.String("source", end.Name), slog.Int64("revision", revision))
		return nil
	})
	if err != nil {
		return nil, err
	}
	if s.OwnMirror != nil {
		s.OwnMirror.Finished()
	}
	// Another process may have called ReplaceUsers just before the end.
	if err := s.AdoptUsers(ctx); err != nil {
		return nil, rpcerr.ToGRPC(err)
	}
	return &migrationpb.FinishResponse{Header: s.Header(revision)}, nil
}

// Abort ends the migration, and keeps the data that was copied.
func (s *Server) Abort(ctx context.Context, _ *migrationpb.AbortRequest) (*migrationpb.AbortResponse, error) {
	err := s.withMigrationRecords(users.DespiteOutdated(ctx), func(ctx context.Context, m migrations) error {
		if m.running == nil {
			return evaluate.ErrNotMigrating
		}
		if m.running.IsMirror || s.OwnMirror != nil {
			return status.Error(codes.FailedPrecondition,
				`pebbledash: this member is a mirror; stop it to give it up, or run "pebbledash mirror promote" to make it the store`)
		}
		revision, err := s.Store.ReadIndex(ctx)
		if err != nil {
			return err
		}
		if m.running.Empty && revision > mvcc.FirstRevision {
			// Record where the complete history begins. It begins at or before the current revision, because this
			// cluster writes all later revisions itself.
			end := *m.running
			end.Base = min(end.Base, revision)
			end.GapEnd = min(end.GapEnd, revision)
			end.GapFloor = min(end.GapFloor, revision)
			err = s.writeRow(ctx, m, abortedRow, &end)
		} else {
			// No key was copied, so the history lacks nothing.
			err = s.writeRow(ctx, m, member.MigrationOn, nil)
		}
		if err != nil {
			return err
		}
		s.Log.Warn("a migration was aborted", slog.String("source", m.running.Name), slog.Int64("revision", revision))
		return nil
	})
	if err != nil {
		return nil, err
	}
	return &migrationpb.AbortResponse{Header: s.Header(0)}, nil
}
