package app

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	etcdversion "go.etcd.io/etcd/api/v3/version"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/app/options"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli"
	"github.com/pebbledash/pebbledash/gateway"
	"github.com/pebbledash/pebbledash/gateway/admission"
	"github.com/pebbledash/pebbledash/gateway/controlplanes"
	"github.com/pebbledash/pebbledash/gateway/objects/authors"
	"github.com/pebbledash/pebbledash/gateway/objects/search"
	"github.com/pebbledash/pebbledash/gateway/operators"
	"github.com/pebbledash/pebbledash/gateway/operators/checkup"
	"github.com/pebbledash/pebbledash/gateway/operators/console"
	"github.com/pebbledash/pebbledash/gateway/serving"
	"github.com/pebbledash/pebbledash/gateway/watchcache"
	"github.com/pebbledash/pebbledash/pkg/lookup"
	"github.com/pebbledash/pebbledash/storage/auth"
	"github.com/pebbledash/pebbledash/storage/autocompact"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/route"
)

// streamWorkers is the number of long-lived goroutines that serve calls. Reusing them saves growing a new stack for
// each call.
const streamWorkers = 256

// memberServer ties together a member, its gateway, and the watch cache between them.
type memberServer struct {
	env     *Env
	hub     *watchcache.Hub
	planes  *route.Planes
	meter   *controlplanes.Meter
	member  *member.Member
	gateway *gateway.Server
	// memoryBytes is the memory limit, or else the machine's memory.
	memoryBytes int64
	// operators is nil if the operators' API has no listeners.
	operators *operators.Server
	audit     audit
	traces    *traceExporter
	// atomicGateway mirrors the gateway field, for callbacks that may run before the gateway exists.
	atomicGateway atomic.Pointer[gateway.Server]
	search        *search.Searcher
	// checkup is nil until the member is open.
	checkup atomic.Pointer[checkup.Monitor]
	// hasWarnedOfPeerPort is set once warnOfPeerPort has logged its warning.
	hasWarnedOfPeerPort atomic.Bool
	// ready is closed once the member serves clients.
	ready chan struct{}
	// failed receives the member's fatal error.
	failed chan error
	// reverting is closed when the cluster has begun to return to etcd.
	reverting chan struct{}
	// lifetime is canceled by Stop.
	lifetime context.Context
	cancel   context.CancelFunc
	// background tracks the background goroutines. They exit when Stop cancels the lifetime context.
	background sync.WaitGroup
}

// open opens the member's store and starts its gateway. It is the only place that connects storage
// and gateway. Canceling ctx aborts the call.
func open(ctx context.Context, env *Env) (server, error) {
	c := env.Config
	if err := adoptStoredRoutes(c, env.Logger); err != nil {
		return nil, err
	}
	prefix, err := route.ParsePattern(c.EtcdPrefix)
	if err != nil {
		return nil, err
	}
	s := &memberServer{env: env, planes: route.NewPlanes(prefix), ready: make(chan struct{}), failed: make(chan error, 1)}
	s.lifetime, s.cancel = context.WithCancel(context.Background())
	applyCPUQuota()
	limits, err := admission.New(admission.Config{
		MaxInflight:         c.MaxRequestsInflight,
		MaxMutatingInflight: c.MaxMutatingRequestsInflight,
		MaxUnseatedBytes:    admission.DefaultMaxUnseatedBytes,
		Resources:           c.ResourceMaxInflight,
		Planes:              s.planes,
		OnRequest:           func(key []byte) { s.meter.CountRequest(key) },
		TenantOf:            func(ctx context.Context) (string, bool) { return s.gateway.TenantOf(ctx) },
		QuotaReached: func() bool {
			g := s.atomicGateway.Load()
			return g != nil && g.QuotaReached()
		},
		Registerer: env.Registry,
		Clock:      env.Clock,
	})
	if err != nil {
		return nil, err
	}
	tokens, reloadKeys, err := auth.NewReloadingTokensFactory(auth.TokenConfig{
		Spec: c.AuthToken, SimpleTTL: c.AuthTokenTTL, ReadFile: os.ReadFile, Clock: env.Clock,
	})
	if err != nil {
		return nil, fmt.Errorf("--auth-token: %w", err)
	}
	if s.traces, err = newTraceExporter(c, env.Logger); err != nil {
		return nil, err
	}
	s.startGCPacer()
	warnOfFileLimit(env.Logger)
	tuneGOMAXPROCS(env.Logger) // Call this after admission.New, or it would double the CPU slots for wide lists.
	s.memoryBytes = applyMemoryLimit(c, env.Logger)
	s.hub = newHub(env, s.planes, s.memoryBytes)
	s.meter = controlplanes.NewMeter(s.planes, c.PlaneQuotas, s.hub)
	ver, _ := Version()
	if s.member, err = openMember(ctx, env, s.memberConfig(ver)); err != nil {
		s.hub.Close()
		s.cancel()
		s.traces.stop(context.Background())
		return nil, err
	}
	if err := member.MakePrivate(member.FilesDir(c.DataDir)); err != nil {
		env.Logger.Warn("other users may be able to read files in the data directory", "error", err)
	}
	if quota := s.member.QuotaBytes(ctx); quota != c.QuotaBytes {
		env.Logger.Info("using the cluster's quota", "bytes", quota)
		c.QuotaBytes = quota
	}
	env.describeStart(s.startStatus)
	s.hub.Start(s.member, s.member.Closed())
	s.search = search.New(s.member, s.planes, env.Clock)
	s.audit = openAudit(env, s.member, s.planes, s.ownedPlanes)
	s.gateway = gateway.New(s.gatewayConfig(ver, limits, tokens), s.member)
	s.atomicGateway.Store(s.gateway)
	// Reload the alarms, users and quotas, in case they have changed. While s.atomicGateway was nil, recordsChanged dropped all
	// notifications.
	s.gateway.ReloadRecords()
	s.reloadQuotas()
	s.warnOfPeerPort()
	if reloadKeys != nil {
		// Stop does not wait for this goroutine, because a read may be stuck on a hanging disk.
		go reloadTokenKeys(s.lifetime, reloadKeys, env.Clock, env.Logger)
	}
	if c.CompactionPeriod > 0 || c.CompactionRevisions > 0 {
		s.startAutoCompaction()
	}
	env.Registry.MustRegister(s.meter)
	s.background.Go(func() { s.meter.Run(s.lifetime, s.member, env.Clock, env.Logger) })
	s.background.Go(s.logPlaneFindings)
	s.reverting = make(chan struct{})
	s.background.Go(s.watchForRevert)
	s.startCheckup(ver)
	if len(env.OperatorListeners) > 0 {
		if err := s.openOperators(); err != nil {
			return nil, errors.Join(err, s.Stop(context.Background()))
		}
	}
	env.Registry.MustRegister(operatorsConnections(s.operators))
	s.startScavenger()
	s.startSysmonKeepAwake()
	s.background.Go(func() { sweep(s.lifetime, env.Clock, s.hub.Sweep, limits.Sweep) })
	serving.InstallPages(s.gateway.Ops(), c.Flags, ver, etcdversion.Version)
	s.gateway.Ops().Handle(cli.QuorumLostPath, quorumLostPage(s.member.CheckQuorumLost))
	return s, nil
}

// openOperators creates the operators' API and the console.
func (s *memberServer) openOperators() (err error) {
	env := s.env
	c := s.env.Config
	valueTurns := s.gateway.NewValueQueue()
	s.operators, err = operators.New(operators.Config{
		Source: s.member, AcquireHistorySlot: s.gateway.AcquireHistorySlot, Caller: s.gateway.Caller, Verify: env.VerifyClient, Routes: c.Routes,
		Search: s.gateway.Search, Kubeconfig: c.OperatorsKubeconfig, CheckHost: s.gateway.CheckHost, Logger: env.Logger, Clock: env.Clock,
		Authors: s.audit.authors, Planes: s.planes, PlaneUsage: s.meter.Usage, CheckComplete: s.gateway.CheckComplete, ValueTurns: valueTurns,
		SearchTurns: s.gateway.SearchQueue(), Registerer: env.Registry,
	})
	if err != nil {
		return err
	}
	s.operators.Handle(authors.Path, s.audit.webhook)
	s.operators.Handle(authors.Path+"/", s.audit.webhook)
	if !c.Console {
		return nil
	}
	pages, err := console.New(console.Config{
		Source: s.member, API: s.operators.API(), Caller: s.operators.Caller, Planes: s.planes, Verify: env.VerifyClient, Name: c.Name,
		QuotaBytes: cmp.Or(c.QuotaBytes, gateway.DefaultQuotaBytes), Registry: env.Registry,
		Find: s.gateway.Find, Searcher: s.search, Shares: s.operators.Shares, Checkup: s.checkup.Load().Cluster,
		PlaneResources: s.operators.PlaneResources, Banner: s.mirrorBanner,
		CheckComplete: s.gateway.CheckComplete, ClientFlags: c.MirrorClientFlags, Kubeconfig: c.MirrorKubeconfig,
		History: s.gateway.History, ValueTurns: valueTurns, Authors: s.audit.authors, Logger: env.Logger, Clock: env.Clock,
		SearchTurns: s.gateway.SearchQueue(),
	})
	if err != nil {
		return err
	}
	s.operators.Handle(console.Path, pages)
	for _, l := range env.OperatorListeners {
		env.Logger.Info("serving the console", "url", l.URL.Scheme+"://"+l.Addr().String()+console.Path)
	}
	return nil
}

// memberConfig returns the member's configuration.
// REQUIRES: s.hub and s.traces are set.
func (s *memberServer) memberConfig(ver string) member.Config {
	env := s.env
	c := s.env.Config
	return member.Config{
		Dir:                     member.FilesDir(c.DataDir),
		WALDir:                  options.AbsoluteWALDir(c.WALDir),
		Name:                    c.Name,
		PeerURLs:                options.Strings(c.AdvertisePeerURLs),
		ClientURLs:              options.Strings(c.AdvertiseClientURLs),
		InitialCluster:          c.InitialCluster,
		InitialClusterIsDefault: c.InitialClusterIsDefault,
		InitialName:             c.InitialName,
		ClusterToken:            c.InitialClusterToken,
		UsesDiscovery:           c.Discovery.Used(),
		Join:                    !c.NewCluster,
		JoinURLs:                options.Strings(c.JoinURLs),
		CheckJoiner:             s.checkJoiner,
		QuotaBytes:              c.QuotaBytes,
		ForceNewCluster:         c.ForceNewCluster,
		AutoJoin:                c.AutoJoin,
		AutoRepair:              c.AutoRepair,
		HoldFormat:              c.HoldFormat,
		FileCheckInterval:       c.FileCheckInterval,
		FoundingDelay:           foundingDelay(c),
		HoldLeases:              c.InitialCorruptCheck, // Clients cannot renew leases during the check, so pause expiry.
		Routes:                  c.Routes,
		PeerListeners:           netListeners(env.PeerListeners),
		PeerTLS:                 env.PeerDialTLS,
		PeerResolver:            lookup.New(lookup.Config{Clock: env.Clock, Logger: env.Logger}),
		PeerTLSOnly:             !slices.ContainsFunc(env.PeerListeners, func(l Listener) bool { return !options.Secure(l.URL) }),
		PeerLocalAddr:           c.PeerLocalAddr,
		SpreadLeaders:           c.SpreadLeaders,
		NoPacing:                c.NoWritePacing,
		DiskLimits:              c.DiskLimits,
		WALDiskLimits:           c.WALDiskLimits,
		MaxRunningWrites:        c.MaxRunningWrites(),
		LaxReconfig:             !c.StrictReconfigCheck,
		MaxLearners:             c.MaxLearners,
		SnapshotCount:           c.SnapshotCount,
		CatchUpEntries:          c.CatchUpEntries,
		CacheBytes:              c.CacheBytes,
		MemTableBytes:           c.MemTableBytes,
		MemoryBytes:             s.memoryBytes,
		Version:                 ver,
		TickInterval:            c.HeartbeatInterval,
		ElectionTicks:           c.ElectionTicks(),
		Clock:                   env.Clock,
		Logger:                  env.Logger,
		Registerer:              env.Registry,
		Traced:                  s.traces != nil,
		Events:                  s.meter,
		Planes:                  s.planes,
		History:                 c.History,
		WrapReader:              s.hub.CachingReader,
		RecordsChanged:          s.recordsChanged,
		ProgressWanted:          s.progressWanted,
		BeforeServing:           s.guardPeerPort,
		Report:                  s.checkupReport,
		Fatal:                   func(err error) { s.failed <- err },
	}
}

// gatewayConfig returns the gateway's configuration.
// REQUIRES: s.hub and s.traces are set.
func (s *memberServer) gatewayConfig(ver string, limits *admission.Limiter, tokens auth.TokensFactory) gateway.Config {
	env := s.env
	c := s.env.Config
	return gateway.Config{
		MaxRequestBytes:       c.MaxRequestBytes,
		RequestMemoryBytes:    requestMemory(s.memoryBytes),
		MemoryLimitBytes:      s.memoryBytes,
		ShrinkCaches:          s.member.ShrinkCache,
		MaxTxnOps:             c.MaxTxnOps,
		QuotaBytes:            c.QuotaBytes,
		CorruptCheckTime:      c.CorruptCheckTime,
		CompactHashCheckTime:  c.CompactHashCheckTime,
		SlowRequest:           c.SlowRequest,
		GroupQuotaBytes:       c.GroupQuotaBytes,
		MaxConcurrentStreams:  c.MaxConcurrentStreams,
		StreamWorkers:         streamWorkers,
		ProductVersion:        ver,
		KeepaliveMinTime:      c.KeepAlive.MinTime,
		KeepaliveInterval:     c.KeepAlive.Interval,
		KeepaliveTimeout:      c.KeepAlive.Timeout,
		ElectionTimeout:       c.ElectionTimeout,
		WatchProgressInterval: c.WatchProgressNotifyInterval,
		Serving:               s.ready,
		Hub:                   s.hub,
		Planes:                s.planes,
		PlaneQuotas:           s.meter,
		Purger:                s.member,
		PermitRepair:          s.member.PermitRepair,
		Mirror:                env.gatewayMirror(),
		Search:                s.search.Find,
		Checkup:               s.checkupStatus,
		Authors:               s.audit.authors,
		Admission:             limits,
		Tokens:                tokens,
		BcryptCost:            c.BcryptCost,
		ClientCertAuth:        c.ClientCertAuth,
		DisableJSON:           !c.EnableGRPCGateway,
		CORSOrigins:           c.CORS,
		HostWhitelist:         c.HostWhitelist,
		OwnHosts:              hostsOf(c.AdvertiseClientURLs),
		SplitHTTP:             len(c.ListenClientHTTPURLs) > 0,
		JSONNeedsTLS:          len(c.ListenClientHTTPURLs) > 0 && c.ClientsNeedCert(),
		HasClientCA:           c.TLS.TrustedCAFile != "",
		Profiling:             c.EnablePprof,
		ExtensiveMetrics:      c.ExtensiveMetrics,
		TracerProvider:        s.traces.provider(),
		TracesPerMillion:      s.traces.samplingRate(),
		Routes:                c.Routes,
		Registerer:            env.Registry,
		Gatherer:              env.Registry,
		Logger:                env.Logger,
		Clock:                 env.Clock,
	}
}

// recordsChanged tells the gateway, if it exists yet, that a table of records has changed.
func (s *memberServer) recordsChanged(table string) {
	if g := s.atomicGateway.Load(); g != nil {
		g.RecordsChanged(table)
		if table == controlplanes.Table {
			s.reloadQuotas()
		}
		if table == auth.Table && !s.hasWarnedOfPeerPort.Load() {
			s.warnOfPeerPort()
		}
	}
	if table == auth.Table && s.env.certs != nil {
		s.env.certs.members.CloseRefused()
	}
}

// startAutoCompaction starts automatic compaction, which runs only while this member is the leader.
func (s *memberServer) startAutoCompaction() {
	c := s.env.Config
	s.background.Go(func() {
		autocompact.Run(s.lifetime, autocompact.Config{
			Period: c.CompactionPeriod, Revisions: c.CompactionRevisions,
			Leads:    func() bool { return s.member.Leader() == s.member.Status().MemberID },
			Revision: s.member.Revision,
			Compact: func(ctx context.Context, rev int64) error {
				if s.gateway.IsCorrupt() {
					return errors.New("a CORRUPT alarm is active") // Keep the old revisions: they may show where the members diverged.
				}
				_, err := s.member.Do(ctx, &evaluate.Compact{Revision: rev}, evaluate.TableVersion{})
				return err
			},
			Clock: s.env.Clock, Logger: s.env.Logger,
		})
	})
}

func (s *memberServer) progressWanted(key []byte, revision int64) {
	if g := s.atomicGateway.Load(); g != nil {
		g.ProgressWanted(key, revision)
	}
}

// newHub creates the watch cache.
func newHub(env *Env, planes *route.Planes, memoryBytes int64) *watchcache.Hub {
	c := env.Config
	cfg := watchcache.Config{Registerer: env.Registry, PreviousBytes: int(c.WatchCacheBytes / 2)}
	fitWatches(&cfg, memoryBytes)
	if c.WatchCache {
		cfg.Resources = cachedResources(sync.OnceValue(planes.Clone))
		cfg.MaxBytes = c.WatchCacheBytes
		cfg.BufferEvents = cmp.Or(c.WatchCacheSize, -1) // To disable the buffer, the flag uses 0 but watchcache expects -1.
		cfg.KeepsBufferEvents = c.HasWatchCacheSizeFlag()
		cfg.BufferSizes = map[string]int{}
		for _, n := range c.WatchCacheSizes {
			cfg.BufferSizes[route.Prefix("/").ResourceName(n.Path)] = n.Value
		}
	}
	return watchcache.NewHub(cfg)
}

// Ready implements server.
func (s *memberServer) Ready() <-chan struct{} { return s.ready }

// Serve implements server.
func (s *memberServer) Serve() error {
	env := s.env
	served := make(chan error, len(env.ClientListeners)+len(env.GroupListeners)+len(env.MetricsListeners)+len(env.OperatorListeners))
	// Serve health and metrics right away, so that a member that is waiting for its peers passes liveness probes.
	for _, l := range env.MetricsListeners {
		go func() { served <- s.gateway.ServeOps(l) }()
	}
	for _, l := range env.OperatorListeners {
		go func() { served <- s.operators.Serve(l) }()
	}
	ready := s.member.Ready()
	var mirrorFailed <-chan error
	var err error
	missingTimer := env.Clock.NewTimer(missingMembersDelay)
	defer missingTimer.Stop()
	for numServing := cap(served); numServing > 0; {
		select {
		case <-missingTimer.C():
			if ready != nil {
				s.logMissingMembers()
			}
		case <-ready:
			ready = nil // A nil channel blocks, so this case is not selected again.
			if err := s.checkInitialCorruption(); err != nil || s.lifetime.Err() != nil {
				return err
			}
			if mirrorFailed, err = s.startMirror(); err != nil {
				return err
			}
			// Become ready before accepting client connections, so that even the first readiness probe succeeds.
			// Clients that connected earlier wait in the socket's listen backlog.
			close(s.ready)
			for _, l := range slices.Concat(env.ClientListeners, env.GroupListeners) {
				go func() { served <- s.serveClients(l) }()
			}
		case err := <-served:
			if err != nil {
				return err
			}
			numServing--
		case err := <-mirrorFailed:
			return err
		case <-s.reverting:
			return cli.ErrRestart
		case err := <-s.failed:
			return err
		case <-s.lifetime.Done():
			return nil
		}
	}
	return nil
}

func (s *memberServer) serveClients(l Listener) error {
	switch {
	case s.env.Config.IsHTTPOnly(l.URL):
		return s.gateway.ServeHTTPOnly(l, l.OptionalTLS)
	case l.OptionalTLS != nil:
		return s.gateway.ServeOptionalTLS(l, l.OptionalTLS)
	}
	return s.gateway.Serve(l)
}

// missingMembersDelay is how long a starting member waits before it logs which members are missing.
const missingMembersDelay = 10 * time.Second

func (s *memberServer) logMissingMembers() {
	var missing []string
	members := s.member.Members()
	self := s.member.Status().MemberID
	for _, m := range members {
		if m.ID != self && !s.member.IsConnected(m.ID) {
			missing = append(missing, m.PeerURLs...)
		}
	}
	if len(missing) > 0 {
		s.env.Logger.Warn("not serving clients yet: a majority of the members must be running and connected",
			"members", len(members), "not_reached", missing)
	}
}

// Stop implements the server interface.
func (s *memberServer) Stop(ctx context.Context) error {
	s.cancel()
	// gateway.Stop waits for watch streams to end, and hub.Close ends them. So run the two concurrently.
	var wg sync.WaitGroup
	wg.Go(func() { s.gateway.Stop(ctx) })
	wg.Go(s.hub.Close)
	if s.operators != nil {
		wg.Go(func() { s.operators.Stop(ctx) })
	}
	wg.Wait()
	s.background.Wait()
	s.traces.stop(ctx)
	return errors.Join(s.audit.close(), s.member.Close())
}
