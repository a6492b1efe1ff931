package gateway

import (
	"context"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"

	"github.com/pebbledash/pebbledash/gateway/backuppb"
	"github.com/pebbledash/pebbledash/gateway/electionpb"
	"github.com/pebbledash/pebbledash/gateway/historypb"
	"github.com/pebbledash/pebbledash/gateway/lockpb"
	"github.com/pebbledash/pebbledash/gateway/migrationpb"
	"github.com/pebbledash/pebbledash/gateway/searchpb"
)

// registerServices builds the services, and registers them with the gRPC servers s.grpc and s.inner.
func (s *Server) registerServices() {
	base := s.serviceBase
	resourceWatches := &resourceWatches{planes: s.cfg.Planes}
	clients := loopbackClients{loopback: s.loopback, lifetime: s.lifetime}
	s.writer = newWriter(base, resourceWatches)
	s.admitter = &admitter{serviceBase: base, tracer: s.tracer, codec: s.codec, stalls: s.stalls}

	s.kv = &kvServer{
		serviceBase: base, writer: s.writer, admitter: s.admitter, resourceWatches: resourceWatches, buffers: &s.codec.buffers,
	}
	s.history = &historyServer{serviceBase: base, running: make(chan struct{}, maxHistoryReads)}
	s.search = &searchServer{serviceBase: base}
	lease := &leaseServer{serviceBase: base, writer: s.writer, failures: s.metrics.keepAliveFailures}
	maintenance := &maintenanceServer{serviceBase: base, stalls: s.stalls}
	migration := &migrationServer{serviceBase: base, writer: s.writer, mirrors: make(chan struct{}, maxMirrors)}
	var watch pb.WatchServer = pb.UnimplementedWatchServer{}
	if s.cfg.Hub != nil {
		stopped, cancel := context.WithCancel(s.lifetime)
		s.background.Go(func() {
			defer cancel()
			select {
			case <-s.stopping:
			case <-s.cfg.Hub.Done():
			}
		})
		watch = &watchServer{
			serviceBase: base, resourceWatches: resourceWatches, stalls: s.stalls, codec: s.codec, metrics: s.metrics,
			stopped: stopped, unmeasuredSlot: make(chan struct{}, 1),
		}
	}

	for _, g := range [...]grpcServer{s.grpc, s.inner} {
		pb.RegisterKVServer(g, s.kv)
		pb.RegisterWatchServer(g, watch)
		pb.RegisterLeaseServer(g, lease)
		pb.RegisterClusterServer(g, &clusterServer{serviceBase: base})
		pb.RegisterMaintenanceServer(g, maintenance)
		pb.RegisterAuthServer(g, &authServer{serviceBase: base})
		lockpb.RegisterLockServer(g, &lockServer{clients: clients})
		electionpb.RegisterElectionServer(g, &electionServer{clients: clients})
		migrationpb.RegisterMigrationServer(g, migration)
		backuppb.RegisterBackupServer(g, &backupServer{serviceBase: base, stalls: s.stalls, changeSets: s.metrics.changeSets, rehearsal: s.metrics.rehearsal})
		historypb.RegisterHistoryServer(g, s.history)
		historypb.RegisterControlPlanesServer(g, &controlPlanesServer{serviceBase: base})
		historypb.RegisterQuotasServer(g, &quotasServer{serviceBase: base})
		historypb.RegisterPurgeServer(g, &purgeServer{serviceBase: base})
		searchpb.RegisterSearchServer(g, s.search)
		// As in etcd, the health service knows only the empty service name, which stands for the whole
		// server.
		healthpb.RegisterHealthServer(g, s.health)
	}
}
