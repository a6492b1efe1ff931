package gateway

import (
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"

	"github.com/pebbledash/pebbledash/gateway/backuppb"
	"github.com/pebbledash/pebbledash/gateway/electionpb"
	"github.com/pebbledash/pebbledash/gateway/historypb"
	"github.com/pebbledash/pebbledash/gateway/internal/service/authsvc"
	"github.com/pebbledash/pebbledash/gateway/internal/service/backupsvc"
	"github.com/pebbledash/pebbledash/gateway/internal/service/clustersvc"
	"github.com/pebbledash/pebbledash/gateway/internal/service/historysvc"
	"github.com/pebbledash/pebbledash/gateway/internal/service/locksvc"
	"github.com/pebbledash/pebbledash/gateway/internal/service/maintenancesvc"
	"github.com/pebbledash/pebbledash/gateway/internal/service/migrationsvc"
	"github.com/pebbledash/pebbledash/gateway/internal/service/planesvc"
	"github.com/pebbledash/pebbledash/gateway/internal/service/searchsvc"
	"github.com/pebbledash/pebbledash/gateway/internal/service/watchsvc"
	"github.com/pebbledash/pebbledash/gateway/lockpb"
	"github.com/pebbledash/pebbledash/gateway/memberpb"
	"github.com/pebbledash/pebbledash/gateway/migrationpb"
	"github.com/pebbledash/pebbledash/gateway/searchpb"
)

// registerServices builds the services, and registers them with all gRPC servers.
func (s *Server) registerServices() {
	base := s.serviceBase
	resourceWatches := watchsvc.NewResourceWatches(s.cfg.Planes, s.store)
	clients := locksvc.Clients{Loopback: s.loopback, Lifetime: s.lifetime}
	s.writer = newWriter(base, resourceWatches)
	s.admitter = &admitter{serviceBase: base, tracer: s.tracer, codec: s.codec, stalls: s.stalls}

	s.kv = &kvServer{
		serviceBase: base, writer: s.writer, admitter: s.admitter, resourceWatches: resourceWatches, buffers: &s.codec.Buffers,
	}
	s.history = &historysvc.Server{
		Base: &s.Base, Store: s.store, Authors: s.cfg.Authors, StreamChunkBytes: s.cfg.StreamChunkBytes,
		Running: make(chan struct{}, historysvc.MaxHistoryReads),
	}
	if s.cfg.Mirror != nil {
		s.history.AwaitSource = s.cfg.Mirror.AwaitSource
	}
	s.search = &searchsvc.Server{Base: &s.Base, Planes: s.cfg.Planes, Search: s.cfg.Search}
	lease := &leaseServer{serviceBase: base, writer: s.writer, failures: s.metrics.keepAliveFailures}
	maintenance := s.newMaintenanceService()
	migration := s.newMigrationService()
	watch := s.startWatchService(resourceWatches)

	servers := []grpc.ServiceRegistrar{s.grpc, s.inner}
	if s.destination != nil {
		s.destination.migration = migration
		servers = append(servers, s.destination.server)
	}
	for _, g := range servers {
		pb.RegisterKVServer(g, s.kv)
		pb.RegisterWatchServer(g, watch)
		pb.RegisterLeaseServer(g, lease)
		pb.RegisterClusterServer(g, &clustersvc.Server{Base: &s.Base, Store: s.store})
		memberpb.RegisterRepairsServer(g, &clustersvc.RepairsServer{Base: &s.Base, PermitRepair: s.cfg.PermitRepair})
		pb.RegisterMaintenanceServer(g, maintenance)
		pb.RegisterAuthServer(g, s.newAuthService())
		lockpb.RegisterLockServer(g, &locksvc.LockServer{Clients: clients})
		electionpb.RegisterElectionServer(g, &locksvc.ElectionServer{Clients: clients})
		migrationpb.RegisterMigrationServer(g, migration)
		migrationpb.RegisterStandbyServer(g, &migrationsvc.MirrorServer{Base: &s.Base, Mirror: s.cfg.Mirror})
		backuppb.RegisterBackupServer(g, s.newBackupService())
		historypb.RegisterHistoryServer(g, s.history)
		historypb.RegisterControlPlanesServer(g, &planesvc.ControlPlanesServer{Base: &s.Base, Planes: s.cfg.Planes, Routes: s.cfg.Routes})
		historypb.RegisterQuotasServer(g, &planesvc.QuotasServer{
			Base: &s.Base, Store: s.store, PlaneQuotas: s.cfg.PlaneQuotas, HoldsFormat: s.cfg.HoldsFormat,
		})
		historypb.RegisterPurgeServer(g, &historysvc.PurgeServer{Base: &s.Base, Store: s.store, Purger: s.cfg.Purger})
		searchpb.RegisterSearchServer(g, s.search)
		// As in etcd, the health service knows only the empty service name, which stands for the whole
		// server.
		healthpb.RegisterHealthServer(g, s.health)
	}
}

func (s *Server) startWatchService(resources *watchsvc.ResourceWatches) pb.WatchServer {
	if s.cfg.Hub == nil {
		return pb.UnimplementedWatchServer{}
	}
	watch := watchsvc.New(s.lifetime, &s.Base, watchsvc.Config{
		Store:            s.store,
		Hub:              s.cfg.Hub,
		Resources:        resources,
		Memory:           s.memory,
		FlowOf:           s.flowOf,
		Stalls:           s.stalls,
		Codec:            s.codec,
		OnRefusal:        s.refusals.add,
		ProgressInterval: s.cfg.WatchProgressInterval,
		FragmentBytes:    s.cfg.MaxRequestBytes + recvOverhead,
		MaxResponseBytes: s.cfg.MaxWatchResponseBytes,
		ReceiveFailures:  s.metrics.watchFailures.receive,
		SendFailures:     s.metrics.watchFailures.send,
		LargeBytes:       s.metrics.largeWatchBytes,
	})
	s.background.Go(watch.Run)
	return watch
}

func (s *Server) newAuthService() *authsvc.Server {
	return &authsvc.Server{
		Base: &s.Base, Store: s.store, MaxRequestBytes: s.cfg.MaxRequestBytes, RequestTimeout: s.cfg.RequestTimeout,
	}
}

func (s *Server) newMaintenanceService() *maintenancesvc.Server {
	return &maintenancesvc.Server{
		Base: &s.Base, Store: s.store, QuotaBytes: s.cfg.QuotaBytes, RequestTimeout: s.cfg.RequestTimeout,
		NewCopyGuard: s.newCopyGuard,
	}
}

func (s *Server) newMigrationService() *migrationsvc.Server {
	return &migrationsvc.Server{
		Base: &s.Base, Store: s.store, RequestTimeout: s.cfg.RequestTimeout, OwnMirror: s.cfg.Mirror,
		LowSpaceWarning: s.writer.lowSpaceWarning, Imports: make(chan struct{}, migrationsvc.MaxImports),
	}
}

func (s *Server) newBackupService() *backupsvc.Server {
	return &backupsvc.Server{
		Base: &s.Base, Store: s.store, ProductVersion: s.cfg.ProductVersion,
		NewCopyGuard: s.newCopyGuard, ChangeSets: s.metrics.changeSets, Rehearsal: s.metrics.rehearsal,
	}
}
