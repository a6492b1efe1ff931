package options

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/pflag"
	cliflag "k8s.io/component-base/cli/flag"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/flagforms"
)

// Options holds the values of all flags, grouped by topic.
type Options struct {
	Member     *MemberOptions
	Cluster    *ClusterOptions
	Discovery  *DiscoveryOptions
	Groups     *GroupOptions
	Client     *ClientOptions
	HTTP       *HTTPOptions
	Limits     *LimitOptions
	WatchCache *WatchCacheOptions
	Storage    *StorageOptions
	History    *HistoryOptions
	Security   *SecurityOptions
	Auth       *AuthOptions
	Monitoring *MonitoringOptions
	Tracing    *TracingOptions
	Logging    *LoggingOptions
	Checks     *CheckOptions
	Noop       *NoopOptions
	Obsolete   *ObsoleteOptions
	Global     *GlobalOptions

	// HostAddress, if not nil, returns the address at which other hosts reach this machine, or "" if it is unknown.
	HostAddress func() string
	// HoldsMember reports whether a data directory holds a member. If this function is nil, the member is assumed
	// to be new.
	HoldsMember func(dir string) bool
	// fromFile is set if the flags came from a configuration file.
	fromFile bool
	// flags is the last result of Options.Flags.
	flags cliflag.NamedFlagSets
}

// New returns Options with all values set to their defaults.
func New() *Options {
	return &Options{
		Member:     newMemberOptions(),
		Cluster:    newClusterOptions(),
		Discovery:  newDiscoveryOptions(),
		Groups:     newGroupOptions(),
		Client:     newClientOptions(),
		HTTP:       newHTTPOptions(),
		Limits:     newLimitOptions(),
		WatchCache: newWatchCacheOptions(),
		Storage:    newStorageOptions(),
		History:    newHistoryOptions(),
		Security:   newSecurityOptions(),
		Auth:       newAuthOptions(),
		Monitoring: newMonitoringOptions(),
		Tracing:    newTracingOptions(),
		Logging:    newLoggingOptions(),
		Checks:     newCheckOptions(),
		Noop:       &NoopOptions{},
		Obsolete:   &ObsoleteOptions{},
		Global:     &GlobalOptions{},
	}
}

// Flags returns the flags in named sections, in the order in which --help
// shows them: first what every cluster needs.
func (o *Options) Flags() cliflag.NamedFlagSets {
	var fss cliflag.NamedFlagSets
	o.Member.AddFlags(fss.FlagSet("member"))
	o.Client.AddFlags(fss.FlagSet("client traffic"))
	o.Cluster.AddFlags(fss.FlagSet("cluster"))
	o.Security.AddFlags(fss.FlagSet("security"))
	o.Storage.AddFlags(fss.FlagSet("storage"))
	o.Monitoring.AddFlags(fss.FlagSet("monitoring"))
	o.Logging.AddFlags(fss.FlagSet("logging"))
	o.Global.AddFlags(fss.FlagSet("global"))
	o.History.AddFlags(fss.FlagSet("history"))
	o.Groups.AddFlags(fss.FlagSet("raft group"))
	o.Checks.AddFlags(fss.FlagSet("corruption check"))
	o.Limits.AddFlags(fss.FlagSet("in-flight limit"))
	o.WatchCache.AddFlags(fss.FlagSet("watch cache"))
	o.HTTP.AddFlags(fss.FlagSet("HTTP"))
	o.Auth.AddFlags(fss.FlagSet("authentication"))
	o.Tracing.AddFlags(fss.FlagSet("tracing"))
	o.Discovery.AddFlags(fss.FlagSet("discovery"))
	o.Noop.AddFlags(fss.FlagSet("ignored etcd"))
	markSecretFlags(&fss)
	for _, fs := range fss.FlagSets {
		fs.VisitAll(flagforms.Accept)
	}
	o.flags = fss
	return fss
}

// secretFlags lists the flags that /flagz hides, because their values may be secrets.
const secretFlags = `
auth-token discovery-auth-token discovery-password discovery-token discovery-user initial-cluster-token
`

func markSecretFlags(fss *cliflag.NamedFlagSets) {
	for _, fs := range fss.FlagSets {
		fs.VisitAll(func(f *pflag.Flag) {
			if slices.Contains(strings.Fields(secretFlags), f.Name) {
				f.Annotations = map[string][]string{"classified": {"true"}}
			}
		})
	}
}

// CompletedOptions are options whose empty values have been filled in. Only Options.Complete creates them.
type CompletedOptions struct{ o *Options }

// Complete fills in the values that depend on other flags. wasSet reports whether the user set a flag.
func (o *Options) Complete(wasSet func(flag string) bool) CompletedOptions {
	o.Obsolete.Complete()
	o.Member.DataDir = cmp.Or(o.Member.DataDir, o.Member.Name+".etcd")
	host := "localhost"
	if o.HostAddress != nil {
		host = cmp.Or(o.HostAddress(), host)
	}
	o.Cluster.hasJoinFlag = wasSet("join")
	o.Cluster.applyJoin()
	if o.Cluster.InitialCluster == "" {
		o.Cluster.AdvertisePeerURLs.replaceLocalhost(host, o.Member.ListenPeerURLs, defaultPeerURL)
	}
	if !o.Discovery.Used() {
		o.Cluster.Complete(o.Member.Name)
	}
	o.Client.Complete(wasSet, o.fromFile, host)
	return CompletedOptions{o}
}

// Validate checks the flags of all sections, and returns an error for each problem that it finds.
func (c CompletedOptions) Validate() []error {
	old := c.o.HoldsMember != nil && c.o.HoldsMember(c.o.Member.DataDir)
	return slices.Concat(
		c.o.Obsolete.Validate(),
		c.o.Member.Validate(),
		c.o.Cluster.Validate(c.o.Member.Name),
		c.o.Discovery.Validate(c.o.Cluster.InitialCluster != "", old),
		c.validateJoin(),
		c.o.Groups.Validate(),
		c.o.Client.Validate(),
		c.o.HTTP.Validate(),
		c.o.Limits.Validate(),
		c.o.WatchCache.Validate(),
		c.o.Storage.Validate(),
		c.o.History.Validate(),
		c.o.Security.Validate(),
		c.o.Auth.Validate(),
		c.o.Monitoring.Validate(),
		c.o.Tracing.Validate(),
		c.o.Logging.Validate(),
		c.o.Checks.Validate(),
		c.validateListeners(),
		c.validateLists(),
		c.validateAuditWebhook(),
	)
}

// validateJoin checks --join against the flags of other sections.
func (c CompletedOptions) validateJoin() []error {
	if len(c.o.Cluster.Join) > 0 && c.o.Discovery.Used() {
		return []error{errors.New("--join cannot be combined with discovery, which founds a cluster; remove the --discovery flags")}
	}
	return nil
}

// validateListeners checks the listen URLs of all sections. Their addresses must not collide, and each TLS listener
// must have a certificate.
func (c CompletedOptions) validateListeners() []error {
	var errs []error
	shared := append(c.o.Client.ListenURLs.list(), c.o.Client.ListenHTTPURLs.list()...)
	clients := slices.Concat(shared, c.o.Monitoring.ListenMetricsURLs.list(), c.o.Monitoring.ListenOperatorsURLs.list(),
		c.o.Groups.ListenURLs.URLs())
	for _, u := range clients {
		if Secure(u) && !c.o.Security.Client.hasCert() {
			errs = append(errs, errors.New("--cert-file and --key-file are required to listen on "+u.String()))
		}
	}
	errs = append(errs, c.o.Security.checkEnforced(clients)...)
	for _, u := range c.o.Member.ListenPeerURLs {
		if Secure(u) && !c.o.Security.Peer.hasCert() {
			errs = append(errs, errors.New("--peer-cert-file and --peer-key-file are required to listen on "+u.String()))
		}
	}
	listenURLs := append(clients, c.o.Member.ListenPeerURLs...)
	for i, u := range listenURLs {
		for _, other := range listenURLs[:i] {
			// A client address may be listed twice: once with TLS and once without.
			if SameAddress(u, other) && (i >= len(shared) || Secure(u) == Secure(other)) {
				errs = append(errs, fmt.Errorf("cannot listen on both %s and %s: "+
					"they have the same address; only a TLS client URL and a non-TLS client URL can share an address",
					other.String(), u.String()))
				break
			}
		}
	}
	return errs
}

// checkRange returns an error unless lo <= n <= hi.
func checkRange[N int | uint](flag string, n, lo, hi N) []error {
	if n < lo || n > hi {
		return []error{fmt.Errorf("--%s must be between %d and %d, not %d", flag, lo, hi, n)}
	}
	return nil
}

// Config returns the finished configuration.
//
// REQUIRES: Validate returned no errors.
func (c CompletedOptions) Config() *CompletedConfig {
	cfg := &CompletedConfig{}
	c.o.Member.applyTo(cfg)
	c.o.Cluster.applyTo(cfg)
	c.o.Discovery.applyTo(cfg)
	c.o.Groups.applyTo(cfg)
	c.o.Client.applyTo(cfg)
	c.o.HTTP.applyTo(cfg)
	c.o.Limits.applyTo(cfg)
	c.o.WatchCache.applyTo(cfg)
	c.o.Storage.applyTo(cfg)
	c.o.History.applyTo(cfg)
	c.o.Security.applyTo(cfg)
	c.o.Auth.applyTo(cfg)
	c.o.Monitoring.applyTo(cfg)
	c.o.Tracing.applyTo(cfg)
	c.o.Logging.applyTo(cfg)
	c.o.Checks.applyTo(cfg)
	c.o.Noop.applyTo(cfg)
	c.o.Obsolete.applyTo(cfg)
	visitFlags(c.o.flags, func(flag *pflag.Flag) {
		isOverridden := flag.Name == "initial-cluster" && c.o.Cluster.isOverridden
		if warning := flagforms.Warning(flag); warning != "" && !isOverridden {
			cfg.Warnings = append(cfg.Warnings, warning)
		}
	})
	return cfg
}
