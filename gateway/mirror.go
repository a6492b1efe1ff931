package gateway

import (
	"context"
	"errors"
	"fmt"
	"math"
	"net"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/test/bufconn"

	"github.com/pebbledash/pebbledash/gateway/backuppb"
	"github.com/pebbledash/pebbledash/gateway/historypb"
	"github.com/pebbledash/pebbledash/gateway/internal/call"
	"github.com/pebbledash/pebbledash/gateway/internal/service/migrationsvc"
	"github.com/pebbledash/pebbledash/gateway/internal/users"
	"github.com/pebbledash/pebbledash/gateway/migrationpb"
	"github.com/pebbledash/pebbledash/gateway/searchpb"
)

// Mirror is the part of *migrate.Mirror that the gateway uses.
type Mirror = migrationsvc.Mirror

var errIncompleteCopy = status.Error(codes.Unavailable, `pebbledash: the mirror has no complete copy of its source yet; see "pebbledash mirror status"`)

// mirrorRefusal returns an error if a mirror must not serve the method at present.
func mirrorRefusal(mirror Mirror, method string) error {
	if method == pb.Cluster_MemberAdd_FullMethodName {
		return mirror.CheckGrowth()
	}
	if mirror.IsPromoted() {
		return nil
	}
	// A client would take a part of the keys for all.
	service, _, _ := strings.Cut(strings.TrimPrefix(method, "/"), "/")
	showsKeys := method == pb.Maintenance_Snapshot_FullMethodName || service == pb.KV_ServiceDesc.ServiceName ||
		service == pb.Watch_ServiceDesc.ServiceName || service == backuppb.Backup_ServiceDesc.ServiceName ||
		service == searchpb.Search_ServiceDesc.ServiceName || service == historypb.History_ServiceDesc.ServiceName
	if showsKeys && mirror.IsIncomplete() {
		return errIncompleteCopy
	}
	return nil
}

// CheckComplete returns an error while the member is a mirror that must not show its keys.
func (s *Server) CheckComplete() error {
	if s.cfg.Mirror == nil {
		return nil
	}
	return mirrorRefusal(s.cfg.Mirror, pb.KV_Range_FullMethodName)
}

// A Destination lets a mirror's [Mirror] write to the member in whose process it runs.
type Destination struct {
	migration   *migrationsvc.Server
	interceptor *call.Interceptor
	server      *grpc.Server
	pipe        *bufconn.Listener
}

// newDestination returns a Destination whose server has no services yet. Its calls pass no tap, and have no limit of size.
func (s *Server) newDestination() *Destination {
	options := append(s.options(ownerCredentials{insecure.NewCredentials()}),
		grpc.MaxRecvMsgSize(math.MaxInt32), grpc.StaticStreamWindowSize(streamWindow))
	return &Destination{interceptor: s.interceptor, server: grpc.NewServer(options...), pipe: bufconn.Listen(streamWindow / 4)}
}

// Destination returns nil unless Config.Mirror is set.
func (s *Server) Destination() *Destination { return s.destination }

// Dial opens a connection in memory, whose calls have the rights of root.
func (d *Destination) Dial(ctx context.Context) (net.Conn, error) { return d.pipe.DialContext(ctx) }

// Reserve makes a new member refuse writes until it is promoted. It reports whether that has happened already.
func (d *Destination) Reserve(ctx context.Context) (isPromoted bool, err error) {
	return d.migration.Reserve(ctx)
}

// AdoptUsers makes the copied users valid, even if they are known to be out of date.
func (d *Destination) AdoptUsers(ctx context.Context) error { return d.migration.AdoptUsers(ctx) }

// EndWatches ends the watch streams of all clients. Call it before a gap is filled, whose changes are not the source's.
func (d *Destination) EndWatches() { d.interceptor.EndWatches(errIncompleteCopy) }

// Promote raises the revision to the given one, compacts it, and ends the migration. It may be repeated.
//
// REQUIRES: no client is served yet. An open watch would go on across the revisions that are lost.
func (d *Destination) Promote(ctx context.Context, revision int64) error {
	return d.migration.Promote(ctx, revision)
}

// ownerCredentials marks every connection as the process's own.
type ownerCredentials struct {
	credentials.TransportCredentials
}

func (c ownerCredentials) Clone() credentials.TransportCredentials { return c }

func (ownerCredentials) ServerHandshake(c net.Conn) (net.Conn, credentials.AuthInfo, error) {
	return c, users.Owner{}, nil
}

// checkMirrorInStep fails while a mirror lacks changes that its source may have.
func (s *Server) checkMirrorInStep(ctx context.Context) error {
	switch st := s.cfg.Mirror.Status(ctx); {
	case st.State == migrationpb.StandbyStatus_IN_STEP, st.State == migrationpb.StandbyStatus_PROMOTED:
		return nil
	case st.InStepUnixMs == 0:
		return errors.New(`the mirror has not been in step with its source yet; see "pebbledash mirror status"`)
	case st.State == migrationpb.StandbyStatus_DIFFERS:
		return errors.New(`the mirror differs from its source; see "pebbledash mirror status"`)
	default:
		return fmt.Errorf(`the mirror was last in step with its source at %s; see "pebbledash mirror status"`,
			time.UnixMilli(st.InStepUnixMs).UTC().Format(time.RFC3339))
	}
}
