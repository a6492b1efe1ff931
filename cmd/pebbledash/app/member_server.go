package app

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	etcdversion "go.etcd.io/etcd/api/v3/version"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/app/options"
	"github.com/pebbledash/pebbledash/gateway"
	"github.com/pebbledash/pebbledash/gateway/admission"
	"github.com/pebbledash/pebbledash/gateway/authors"
	"github.com/pebbledash/pebbledash/gateway/autocompact"
	"github.com/pebbledash/pebbledash/gateway/checkup"
	"github.com/pebbledash/pebbledash/gateway/console"
	"github.com/pebbledash/pebbledash/gateway/operators"
	"github.com/pebbledash/pebbledash/gateway/search"
	"github.com/pebbledash/pebbledash/gateway/serving"
	"github.com/pebbledash/pebbledash/gateway/watchcache"
	"github.com/pebbledash/pebbledash/storage/auth"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/route"
)

// streamWorkers is the number of long-lived goroutines that serve calls. Reusing them saves growing a new stack for
// each call.
const streamWorkers = 256

// memberServer ties together a member, its gateway, and the watch hub between them.
type memberServer struct {
	env     *Env
	hub     *watchcache.Hub
	member  *member.Member
	gateway *gateway.Server
	// operators is nil if the operators' API has no listeners.
	operators *operators.Server
	audit     audit
	traces    *traces
	// atomicGateway holds the same pointer as the gateway field. Callbacks read it instead of that field, because they
	// may run while the gateway is still being created.
	atomicGateway atomic.Pointer[gateway.Server]
	search        *search.Searcher
	// checkup is nil until the member is open.
	checkup atomic.Pointer[checkup.Monitor]
	// ready is closed once the member serves clients.
	ready chan struct{}
	// failed receives the member's fatal error.
	failed chan error
	// lifetime is canceled by Stop.
	lifetime context.Context
	end      context.CancelFunc
	// background counts the goroutines that run until lifetime ends.
	background sync.WaitGroup
}

// open opens the member's store and starts its gateway. It is the only place that connects storage
// and gateway. ctx cancels the opening.
func open(ctx context.Context, env *Env) (server, error) {
	c := env.Config
	prefix, err := route.ParsePrefix(c.EtcdPrefix)
	if err != nil {
		return nil, err
	}
	if c.History != nil {
		c.History.Prefix = prefix
	}
	j := &memberServer{env: env, ready: make(chan struct{}), failed: make(chan error, 1)}
	j.lifetime, j.end = context.WithCancel(context.Background())
	limits, err := admission.New(admission.Config{
		MaxInflight:         c.MaxRequestsInflight,
		MaxMutatingInflight: c.MaxMutatingRequestsInflight,
		Resources:           c.ResourceMaxInflight,
		Prefix:              prefix,
		QuotaReached: func() bool {
			g := j.atomicGateway.Load()
			return g != nil && g.QuotaReached()
		},
		Registerer: env.Registry,
		Clock:      env.Clock,
	})
	if err != nil {
		return nil, err
	}
	tokens, err := auth.NewTokensFactory(auth.TokenConfig{
		Spec: c.AuthToken, SimpleTTL: c.AuthTokenTTL, ReadFile: os.ReadFile, Clock: env.Clock,
	})
	if err != nil {
		return nil, fmt.Errorf("--auth-token: %w", err)
	}
	traces, err := newTraces(c, env.Logger)
	if err != nil {
		return nil, err
	}
	j.traces = traces
	j.startGCPacer()
	j.startCodePageRelease()
	tuneGOMAXPROCS(env.Logger)
	applyMemoryLimit(c, env.Logger)
	j.hub = newHub(env, prefix)
	ver, _ := Version()
	j.member, err = member.Open(ctx, j.memberConfig(ver))
	if err != nil {
		j.hub.Close()
		j.end()
		traces.stop(context.Background())
		return nil, err
	}
	if err := member.MakePrivate(c.DataDir); err != nil {
		env.Logger.Warn("other users may be able to read files in the data directory", "error", err)
	}
	j.hub.Start(j.member, j.member.Closed())
	j.search = search.New(j.member, prefix, env.Clock)
	j.audit = openAudit(env, j.member, prefix)
	j.gateway = gateway.New(j.gatewayConfig(ver, prefix, limits, tokens), j.member)
	j.atomicGateway.Store(j.gateway)
	// Load the alarms and users now. They may have changed while there was no gateway for recordsChanged to notify.
	j.gateway.ReloadRecords()
	if c.CompactionPeriod > 0 || c.CompactionRevisions > 0 {
		j.startAutoCompaction()
	}
	j.startCheckup(ver)
	if len(env.OperatorListeners) > 0 {
		if err := j.openOperators(prefix); err != nil {
			return nil, errors.Join(err, j.Stop(context.Background()))
		}
	}
	env.Registry.MustRegister(operatorsConnections(j.operators))
	j.startScavenger()
	j.startSysmonKeepAwake()
	j.background.Go(func() { sweep(j.lifetime, env.Clock, j.hub.Sweep, limits.Sweep) })
	serving.InstallPages(j.gateway.Ops(), c.Flags, ver, etcdversion.Version)
	return j, nil
}

// openOperators creates the operators' API and the console.
func (j *memberServer) openOperators(prefix route.Prefix) (err error) {
	env, c := j.env, j.env.Config
	j.operators, err = operators.New(operators.Config{
		Source: j.member, AcquireHistorySlot: j.gateway.AcquireHistorySlot, Caller: j.gateway.Caller, Verify: env.VerifyClient, Routes: c.Routes, Prefix: prefix,
		Search: j.gateway.Search, Kubeconfig: c.OperatorsKubeconfig, CheckHost: j.gateway.CheckHost, Logger: env.Logger, Clock: env.Clock,
		Authors: j.audit.authors,
	})
	if err != nil {
		return err
	}
	j.operators.Handle(authors.Path, j.audit.webhook)
	if !c.Console {
		return nil
	}
	pages, err := console.New(console.Config{
		Source: j.member, API: j.operators.API(), Caller: j.operators.Caller, Prefix: prefix, Name: c.Name,
		QuotaBytes: cmp.Or(c.QuotaBytes, gateway.DefaultQuotaBytes), Gatherer: env.Registry,
		Find: j.gateway.Find, Resources: j.search.Resources, Shares: j.operators.Shares, Checkup: j.checkup.Load().Cluster,
		History: j.gateway.History, Authors: j.audit.authors, Logger: env.Logger, Clock: env.Clock,
	})
	if err != nil {
		return err
	}
	j.operators.Handle(console.Path, pages)
	for _, l := range env.OperatorListeners {
		env.Logger.Info("serving the console", "url", l.URL.Scheme+"://"+l.Addr().String()+console.Path)
	}
	return nil
}

// memberConfig returns the member's configuration.
// REQUIRES: j.hub and j.traces are set.
func (j *memberServer) memberConfig(ver string) member.Config {
	env, c := j.env, j.env.Config
	return member.Config{
		Dir:             c.DataDir,
		Name:            c.Name,
		PeerURLs:        options.Strings(c.AdvertisePeerURLs),
		ClientURLs:      options.Strings(c.AdvertiseClientURLs),
		InitialCluster:  c.InitialCluster,
		PresumedCluster: c.PresumedCluster,
		InitialName:     c.InitialName,
		ClusterToken:    c.InitialClusterToken,
		Join:            !c.NewCluster,
		ForceNewCluster: c.ForceNewCluster,
		HoldLeases:      c.InitialCorruptCheck, // Clients cannot renew leases during the check, so pause expiry.
		Routes:          c.Routes,
		PeerListeners:   netListeners(env.PeerListeners),
		PeerTLS:         env.PeerDialTLS,
		PeerTLSOnly:     !slices.ContainsFunc(env.PeerListeners, func(l Listener) bool { return !options.Secure(l.URL) }),
		PeerLocalAddr:   c.PeerLocalAddr,
		SpreadLeaders:   c.SpreadLeaders,
		LaxReconfig:     !c.StrictReconfigCheck,
		MaxLearners:     c.MaxLearners,
		SnapshotCount:   c.SnapshotCount,
		CatchUpEntries:  c.CatchUpEntries,
		CacheBytes:      c.CacheBytes,
		MemTableBytes:   c.MemTableBytes,
		Version:         ver,
		TickInterval:    c.HeartbeatInterval,
		ElectionTicks:   c.ElectionTicks(),
		Clock:           env.Clock,
		Logger:          env.Logger,
		Registerer:      env.Registry,
		Traced:          j.traces != nil,
		Events:          j.hub,
		History:         c.History,
		Through:         j.hub.CachingReader,
		RecordsChanged:  j.recordsChanged,
		ProgressWanted:  j.progressWanted,
		Report:          j.checkupReport,
		Fatal:           func(err error) { j.failed <- err },
	}
}

// gatewayConfig returns the gateway's configuration.
// REQUIRES: j.hub and j.traces are set.
func (j *memberServer) gatewayConfig(ver string, prefix route.Prefix, limits *admission.Limiter, tokens auth.TokensFactory) gateway.Config {
	env, c := j.env, j.env.Config
	return gateway.Config{
		MaxRequestBytes:       c.MaxRequestBytes,
		MaxTxnOps:             c.MaxTxnOps,
		QuotaBytes:            c.QuotaBytes,
		CorruptCheckTime:      c.CorruptCheckTime,
		CompactHashCheckTime:  c.CompactHashCheckTime,
		SlowRequest:           c.SlowRequest,
		GroupQuotaBytes:       c.GroupQuotaBytes,
		MaxConcurrentStreams:  c.MaxConcurrentStreams,
		StreamWorkers:         streamWorkers,
		Transport:             gateway.Transport(c.GRPCTransport),
		ProductVersion:        ver,
		KeepaliveMinTime:      c.KeepAlive.MinTime,
		KeepaliveInterval:     c.KeepAlive.Interval,
		KeepaliveTimeout:      c.KeepAlive.Timeout,
		ElectionTimeout:       c.ElectionTimeout,
		WatchProgressInterval: c.WatchProgressNotifyInterval,
		Serving:               j.ready,
		Hub:                   j.hub,
		Prefix:                prefix,
		Search:                j.search.Find,
		Authors:               j.audit.authors,
		Admission:             limits,
		Tokens:                tokens,
		BcryptCost:            c.BcryptCost,
		CommonNames:           c.ClientCertAuth,
		DisableJSON:           !c.EnableGRPCGateway,
		CORSOrigins:           c.CORS,
		HostWhitelist:         c.HostWhitelist,
		Profiling:             c.EnablePprof,
		ExtensiveMetrics:      c.ExtensiveMetrics,
		TracerProvider:        j.traces.provider(),
		TracesPerMillion:      j.traces.samplingRate(),
		Routes:                c.Routes,
		Registerer:            env.Registry,
		Gatherer:              env.Registry,
		Logger:                env.Logger,
		Clock:                 env.Clock,
	}
}

// recordsChanged notifies the gateway that a table of records, such as the alarms, has changed. It does nothing if the
// gateway does not exist yet.
func (j *memberServer) recordsChanged(table string) {
	if g := j.atomicGateway.Load(); g != nil {
		g.RecordsChanged(table)
	}
}

// startAutoCompaction starts automatic compaction, which runs only while this member is the leader.
func (j *memberServer) startAutoCompaction() {
	c := j.env.Config
	j.background.Go(func() {
		autocompact.Run(j.lifetime, autocompact.Config{
			Period: c.CompactionPeriod, Revisions: c.CompactionRevisions,
			Leads:    func() bool { return j.member.Leader() == j.member.Status().MemberID },
			Revision: j.member.Revision,
			Compact: func(ctx context.Context, rev int64) error {
				if g := j.atomicGateway.Load(); g != nil && g.IsCorrupt() {
					return errors.New("a CORRUPT alarm is active") // Keep the old revisions: they may show where the members diverged.
				}
				_, err := j.member.Do(ctx, &evaluate.Compact{Revision: rev}, member.TableVersion{})
				return err
			},
			Clock: j.env.Clock, Logger: j.env.Logger,
		})
	})
}

func (j *memberServer) progressWanted(key []byte, revision int64) {
	if g := j.atomicGateway.Load(); g != nil {
		g.ProgressWanted(key, revision)
	}
}

// newHub creates the watch cache.
func newHub(env *Env, prefix route.Prefix) *watchcache.Hub {
	c := env.Config
	cfg := watchcache.Config{Registerer: env.Registry}
	if c.WatchCache {
		cfg.Resources, cfg.MaxBytes = prefix, c.WatchCacheBytes
		cfg.HistoryEvents = c.WatchCacheSize
		if cfg.HistoryEvents == 0 {
			cfg.HistoryEvents = -1 // The hub would replace 0 with its default; -1 disables the cache.
		}
		cfg.HistorySizes = map[string]int{}
		for _, n := range c.WatchCacheSizes {
			cfg.HistorySizes[prefix.Join(n.Path)+"/"] = n.N
		}
	}
	return watchcache.NewHub(cfg)
}

func netListeners(ls []Listener) []net.Listener {
	var out []net.Listener
	for _, l := range ls {
		out = append(out, l)
	}
	return out
}

// Ready implements server.
func (j *memberServer) Ready() <-chan struct{} { return j.ready }

// Serve implements server.
func (j *memberServer) Serve() error {
	env := j.env
	served := make(chan error, len(env.ClientListeners)+len(env.GroupListeners)+len(env.MetricsListeners)+len(env.OperatorListeners))
	// Serve health and metrics right away, so that a member that is waiting for its peers passes liveness probes.
	for _, l := range env.MetricsListeners {
		go func() { served <- j.gateway.ServeOps(l) }()
	}
	for _, l := range env.OperatorListeners {
		go func() { served <- j.operators.Serve(l) }()
	}
	ready := j.member.Ready()
	late := env.Clock.NewTimer(missingMembersDelay)
	defer late.Stop()
	for left := cap(served); left > 0; {
		select {
		case <-late.C():
			if ready != nil {
				j.logMissingMembers()
			}
		case <-ready:
			ready = nil // A nil channel blocks, so this case is not selected again.
			if err := j.checkInitialCorruption(); err != nil || j.lifetime.Err() != nil {
				return err
			}
			// Close j.ready before serving, so that probes on the client ports see the member as ready. A client that
			// connects between these two steps is not refused, because the sockets are already listening.
			close(j.ready)
			for _, ls := range [...][]Listener{env.ClientListeners, env.GroupListeners} {
				for _, l := range ls {
					go func() {
						if l.Either != nil {
							served <- j.gateway.ServeOptionalTLS(l, l.Either)
							return
						}
						served <- j.gateway.Serve(l)
					}()
				}
			}
		case err := <-served:
			if err != nil {
				return err
			}
			left--
		case err := <-j.failed:
			return err
		case <-j.lifetime.Done():
			return nil
		}
	}
	return nil
}

// missingMembersDelay is how long a starting member waits before it logs which members are missing.
const missingMembersDelay = 10 * time.Second

func (j *memberServer) logMissingMembers() {
	var missing []string
	members, self := j.member.Members(), j.member.Status().MemberID
	for _, m := range members {
		if m.ID != self && !j.member.IsConnected(m.ID) {
			missing = append(missing, m.PeerURLs...)
		}
	}
	if len(missing) > 0 {
		j.env.Logger.Warn("not serving clients yet: a majority of the members must be running and connected",
			"members", len(members), "not_reached", missing)
	}
}

// checkInitialCorruption returns an error if this member's data differs from that of the other members.
func (j *memberServer) checkInitialCorruption() error {
	if !j.env.Config.InitialCorruptCheck {
		return nil
	}
	c, err := j.member.CompareSelf(j.lifetime)
	if j.lifetime.Err() != nil {
		return nil // the member was stopped during the comparison
	}
	if stopped := j.member.Err(); stopped != nil {
		return stopped // The member stopped meanwhile, perhaps because it was removed.
	}
	if err != nil {
		return fmt.Errorf("cannot compare this member's data with the other members' data (--feature-gates=InitialCorruptCheck=true): %w", err)
	}
	if err := corruptionError(c, j.member.Status().MemberID); err != nil {
		return err
	}
	j.env.Logger.Info("compared this member's data with the other members' data", "revision", c.Revision,
		"members", len(c.Compared), "missing", len(c.Missing))
	if err := j.member.ReleaseLeases(j.lifetime); j.lifetime.Err() == nil {
		return err
	}
	return nil
}

// corruptionError returns an error if c shows that the data of member self may be corrupt. The member must then not
// serve clients.
func corruptionError(c member.Comparison, self uint64) error {
	switch {
	case c.IsTie():
		return fmt.Errorf("the members' data differs at revision %d, and no majority agrees; do not delete this member's "+
			"data, because it may be correct; back up each member's data directory, then start all members at the "+
			"same time, so that each can compare its data with all others", c.Revision)
	case slices.Contains(c.Different, self):
		return fmt.Errorf("the data of member %s at revision %d differs from that of the others: remove the member, "+
			"and add it again with an empty data directory", member.FormatID(self), c.Revision)
	}
	return nil
}

// Stop implements server.
func (j *memberServer) Stop(ctx context.Context) error {
	j.end()
	// Close the hub while the gateway waits for its calls to finish. Closing the hub ends the watch streams.
	var wg sync.WaitGroup
	wg.Go(func() { j.gateway.Stop(ctx) })
	wg.Go(j.hub.Close)
	if j.operators != nil {
		wg.Go(func() { j.operators.Stop(ctx) })
	}
	wg.Wait()
	j.background.Wait()
	j.traces.stop(ctx)
	return errors.Join(j.audit.close(), j.member.Close())
}
