package gateway

import (
	"math/rand/v2"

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
	"github.com/pebbledash/pebbledash/gateway/internal/service/kvsvc"
	"github.com/pebbledash/pebbledash/gateway/internal/service/locksvc"
	"github.com/pebbledash/pebbledash/gateway/internal/service/maintenancesvc"
	"github.com/pebbledash/pebbledash/gateway/internal/service/migrationsvc"
	"github.com/pebbledash/pebbledash/gateway/internal/service/planesvc"
	"github.com/pebbledash/pebbledash/gateway/internal/service/searchsvc"
	"github.com/pebbledash/pebbledash/gateway/internal/service/watchsvc"
	"github.com/pebbledash/pebbledash/gateway/internal/transport"
	"github.com/pebbledash/pebbledash/gateway/lockpb"
	"github.com/pebbledash/pebbledash/gateway/memberpb"
	"github.com/pebbledash/pebbledash/gateway/migrationpb"
	"github.com/pebbledash/pebbledash/gateway/searchpb"
)

// registerServices builds the services, and registers them with all gRPC servers.
func (s *Server) registerServices() {
	s.resourceWatches = watchsvc.NewResourceWatches(s.cfg.Planes, s.store)
	self := locksvc.NewClient(s.lifetime, s.loopback.Trusted())
	s.kv = s.newKVService()
	s.history = &historysvc.Server{
		Base: &s.Base, Store: s.store, Authors: s.cfg.Authors, StreamChunkBytes: s.cfg.StreamChunkBytes,
		Turns: historysvc.NewQueue(&s.Base, s.store.ReadIndex, s.cfg.Registerer),
	}
	if s.cfg.Mirror != nil {
		s.history.AwaitSource = s.cfg.Mirror.AwaitSource
	}
	s.search = &searchsvc.Server{
		Base: &s.Base, Planes: s.cfg.Planes, Search: s.cfg.Search, Turns: searchsvc.NewQueue(&s.Base, s.store.ReadIndex, s.cfg.Registerer),
	}
	lease := kvsvc.NewLeaseServer(s.kv, s.metrics.keepAliveFailures.receive, s.metrics.keepAliveFailures.send)
	maintenance := s.newMaintenanceService()
	migration := s.newMigrationService()
	watch := s.startWatchService()

	servers := []grpc.ServiceRegistrar{s.grpc, s.loopback}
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
		memberpb.RegisterCheckupServer(g, &clustersvc.CheckupServer{Base: &s.Base, Checkup: s.cfg.Checkup})
		pb.RegisterMaintenanceServer(g, maintenance)
		pb.RegisterAuthServer(g, s.newAuthService())
		lockpb.RegisterLockServer(g, &locksvc.LockServer{Client: self})
		electionpb.RegisterElectionServer(g, &locksvc.ElectionServer{Client: self, Claims: s.claims, Memory: s.memory, Stalls: s.stalls})
		migrationpb.RegisterMigrationServer(g, migration)
		migrationpb.RegisterStandbyServer(g, &migrationsvc.MirrorServer{Base: &s.Base, Mirror: s.cfg.Mirror})
		backuppb.RegisterBackupServer(g, s.newBackupService())
		historypb.RegisterHistoryServer(g, s.history)
		historypb.RegisterControlPlanesServer(g, &planesvc.ControlPlanesServer{Base: &s.Base, Planes: s.cfg.Planes, Routes: s.cfg.Routes})
		historypb.RegisterQuotasServer(g, &planesvc.QuotasServer{
			Base: &s.Base, Store: s.store, PlaneQuotas: s.cfg.PlaneQuotas, GroupQuotas: s.groupQuotas,
		})
		historypb.RegisterPurgeServer(g, &historysvc.PurgeServer{Base: &s.Base, Store: s.store, Mirror: s.cfg.Mirror, Purger: s.cfg.Purger})
		searchpb.RegisterSearchServer(g, s.search)
		// As in etcd, the health service knows only the empty service name, which stands for the whole
		// server.
		healthpb.RegisterHealthServer(g, s.health)
	}
	s.grpc.HandleBatch(func(calls []*transport.Call) { s.kv.ServeBatch(calls) }, kvsvc.BatchMethods()...)
}

func (s *Server) newKVService() *kvsvc.Server {
	return kvsvc.New(&s.Base, s.store, kvsvc.Config{
		Interceptor:      s.interceptor,
		Claims:           s.claims,
		Memory:           s.memory,
		Codec:            s.codec,
		Stalls:           s.stalls,
		Resources:        s.resourceWatches,
		GroupQuotas:      s.groupQuotas,
		Admission:        s.cfg.Admission,
		MaxRequestBytes:  s.cfg.MaxRequestBytes,
		MaxTxnOps:        s.cfg.MaxTxnOps,
		StreamChunkBytes: s.cfg.StreamChunkBytes,
		RequestTimeout:   s.cfg.RequestTimeout,
		ElectionTimeout:  s.cfg.ElectionTimeout,
		QuotaBytes:       s.cfg.QuotaBytes,
		PlaneQuotas:      s.cfg.PlaneQuotas,
		Routes:           s.cfg.Routes,
	})
}

func (s *Server) startWatchService() pb.WatchServer {
	if s.cfg.Hub == nil {
		return pb.UnimplementedWatchServer{}
	}
	watch := watchsvc.New(s.lifetime, &s.Base, watchsvc.Config{
		Store:            s.store,
		Hub:              s.cfg.Hub,
		Resources:        s.resourceWatches,
		Memory:           s.memory,
		FlowOf:           s.claims.FlowOf,
		Stalls:           s.stalls,
		Codec:            s.codec,
		OnRefusal:        s.refusals.Add,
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
		NewCopyGuard: s.interceptor.NewCopyGuard,
	}
}

func (s *Server) newCorruptionMonitor() *maintenancesvc.CorruptionMonitor {
	return &maintenancesvc.CorruptionMonitor{
		Base: &s.Base, Store: s.store, CorruptCheckTime: s.cfg.CorruptCheckTime, CompactHashCheckTime: s.cfg.CompactHashCheckTime,
	}
}

func (s *Server) newMigrationService() *migrationsvc.Server {
	return &migrationsvc.Server{
		Base: &s.Base, Store: s.store, RequestTimeout: s.cfg.RequestTimeout, OwnMirror: s.cfg.Mirror,
		LowSpaceWarning: s.kv.LowSpaceWarning, Imports: make(chan struct{}, migrationsvc.MaxImports), ProcessID: rand.Uint64() | 1,
	}
}

func (s *Server) newBackupService() *backupsvc.Server {
	return &backupsvc.Server{
		Base: &s.Base, Store: s.store, ProductVersion: s.cfg.ProductVersion,
		NewCopyGuard: s.interceptor.NewCopyGuard, ChangeSets: s.metrics.changeSets, Rehearsal: s.metrics.rehearsal,
	}
}
