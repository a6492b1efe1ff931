package options

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"net"
	"net/url"
	"slices"
	"time"

	"github.com/spf13/pflag"
)

const (
	defaultClientURL = "http://localhost:2379"

	// minWatchProgressInterval is etcd's minimum. Shorter intervals are raised to it.
	minWatchProgressInterval = 100 * time.Millisecond
	// maxWatchProgressInterval keeps the interval from overflowing when the server adds jitter.
	maxWatchProgressInterval = 100 * 365 * 24 * time.Hour
	// maxMaxRequestBytes is the upper bound of --max-request-bytes. It keeps requests within the size limits of
	// gRPC, the log and clients.
	maxMaxRequestBytes = 1 << 30
)

// ClientOptions configure the listeners and limits for clients.
type ClientOptions struct {
	ListenURLs            URLs
	AdvertiseURLs         URLs
	MaxRequestBytes       uint
	MaxTxnOps             uint
	MaxConcurrentStreams  uint32
	KeepAlive             KeepAliveConfig
	WatchProgressInterval time.Duration
	ListenHTTPURLs        URLs
	SlowRequest           time.Duration
}

func newClientOptions() *ClientOptions {
	return &ClientOptions{
		ListenURLs:            mustURLs(defaultClientURL),
		AdvertiseURLs:         mustURLs(defaultClientURL),
		MaxRequestBytes:       1.5 * 1024 * 1024,
		MaxTxnOps:             128,
		MaxConcurrentStreams:  math.MaxUint32,
		KeepAlive:             defaultKeepAlive(),
		WatchProgressInterval: 10 * time.Minute,
		SlowRequest:           300 * time.Millisecond,
	}
}

// AddFlags adds the flags for ClientOptions to fs.
func (o *ClientOptions) AddFlags(fs *pflag.FlagSet) {
	fs.Var(&o.ListenURLs, "listen-client-urls",
		"URLs on which to listen for clients: http, https, unix or unixs.")
	fs.Var(&o.ListenHTTPURLs, "listen-client-http-urls",
		"URLs that serve only HTTP: JSON, health checks and metrics. If set, the other client URLs serve only gRPC.")
	fs.DurationVar(&o.SlowRequest, "warning-unary-request-duration", o.SlowRequest,
		"Log calls that take longer than this (0 for the default).")
	fs.Var(&o.AdvertiseURLs, "advertise-client-urls",
		"URLs at which clients reach this member. Required with --listen-client-urls.")
	fs.UintVar(&o.MaxRequestBytes, "max-request-bytes", o.MaxRequestBytes, "Maximum size of a request in bytes.")
	fs.UintVar(&o.MaxTxnOps, "max-txn-ops", o.MaxTxnOps, "Maximum number of operations in a transaction.")
	fs.Uint32Var(&o.MaxConcurrentStreams, "max-concurrent-streams", o.MaxConcurrentStreams,
		"Maximum number of concurrent streams on a connection (0 for no limit).")
	fs.DurationVar(&o.KeepAlive.MinTime, "grpc-keepalive-min-time", o.KeepAlive.MinTime,
		"Minimum time that a client must wait between keepalive pings (0 for the default). A client that pings more often is disconnected.")
	fs.DurationVar(&o.KeepAlive.Interval, "grpc-keepalive-interval", o.KeepAlive.Interval,
		"Time without traffic after which the server pings a client. "+
			"0 resets this flag and --grpc-keepalive-timeout to their defaults.")
	fs.DurationVar(&o.KeepAlive.Timeout, "grpc-keepalive-timeout", o.KeepAlive.Timeout,
		"Time to wait for the answer to a keepalive ping before the client is disconnected. "+
			"0 resets this flag and --grpc-keepalive-interval to their defaults.")
	fs.DurationVar(&o.WatchProgressInterval, "watch-progress-notify-interval", o.WatchProgressInterval,
		"Interval of progress notifications on idle watches; at least 100ms.")
}

// Complete fills in the advertised URLs. The host argument is this machine's address.
func (o *ClientOptions) Complete(wasSet func(flag string) bool, fromFile bool, host string) {
	switch {
	case !wasSet("listen-client-urls") || wasSet("advertise-client-urls"):
		o.AdvertiseURLs.replaceLocalhost(host, o.ListenURLs, defaultClientURL)
	case fromFile:
		// A configuration file may omit advertise-client-urls. The member then advertises its listen URLs.
		o.AdvertiseURLs = o.ListenURLs.list()
		for i, u := range o.AdvertiseURLs {
			if ip := net.ParseIP(u.Hostname()); ip.IsUnspecified() {
				o.AdvertiseURLs[i].Host = net.JoinHostPort(host, u.Port())
			}
		}
	default:
		// As in etcd, --advertise-client-urls has no default once --listen-client-urls is set.
		o.AdvertiseURLs = nil
	}
}

// Validate returns an error for each problem with the options.
func (o *ClientOptions) Validate() []error {
	var errs []error
	if len(o.ListenURLs) == 0 {
		errs = append(errs, errors.New("--listen-client-urls must not be empty"))
	}
	errs = append(errs, o.ListenURLs.checkBind("listen-client-urls")...)
	errs = append(errs, o.ListenHTTPURLs.checkBind("listen-client-http-urls")...)
	errs = append(errs, o.validateSplit()...)
	if len(o.AdvertiseURLs) == 0 {
		errs = append(errs, errors.New("--advertise-client-urls is required when --listen-client-urls is set explicitly"))
	}
	errs = append(errs, o.AdvertiseURLs.checkAdvertised("advertise-client-urls")...)
	errs = append(errs, checkRange("max-request-bytes", o.MaxRequestBytes, 1, maxMaxRequestBytes)...)
	errs = append(errs, checkRange("max-txn-ops", o.MaxTxnOps, 1, math.MaxInt32)...)
	for _, d := range []struct {
		flag  string
		value time.Duration
	}{
		{"grpc-keepalive-min-time", o.KeepAlive.MinTime},
		{"grpc-keepalive-interval", o.KeepAlive.Interval},
		{"grpc-keepalive-timeout", o.KeepAlive.Timeout},
		{"watch-progress-notify-interval", o.WatchProgressInterval},
		{"warning-unary-request-duration", o.SlowRequest},
	} {
		if d.value < 0 {
			errs = append(errs, fmt.Errorf("--%s must not be negative, but is %v", d.flag, d.value))
		}
	}
	return errs
}

// validateSplit checks that each address serves either gRPC or HTTP, if --listen-client-http-urls is set.
func (o *ClientOptions) validateSplit() (errs []error) {
	for _, u := range o.ListenHTTPURLs {
		if slices.ContainsFunc(o.ListenURLs, func(other url.URL) bool { return other == u || SameAddress(u, other) }) {
			errs = append(errs, fmt.Errorf("--listen-client-urls and --listen-client-http-urls cannot share the address of %s; "+
				"to serve both gRPC and HTTP there, use only --listen-client-urls", u.String()))
		}
	}
	for i, u := range o.ListenURLs {
		if len(o.ListenHTTPURLs) > 0 && slices.ContainsFunc(o.ListenURLs[:i], func(other url.URL) bool { return SameAddress(u, other) }) {
			errs = append(errs, fmt.Errorf("--listen-client-urls has the address of %s with and without TLS, and because of "+
				"--listen-client-http-urls etcd would serve only TLS there; remove the URL without TLS, or give it another port", u.String()))
		}
	}
	return errs
}

func defaultKeepAlive() KeepAliveConfig {
	return KeepAliveConfig{MinTime: 5 * time.Second, Interval: 2 * time.Hour, Timeout: 20 * time.Second}
}

// withDefaults returns k with zero values replaced by defaults.
func (k KeepAliveConfig) withDefaults() KeepAliveConfig {
	d := defaultKeepAlive()
	// In etcd, a MinTime of 0 selects gRPC's default of five minutes, and clients that ping more often are
	// disconnected. That would disconnect kube-apiserver, so use our shorter default instead.
	k.MinTime = cmp.Or(k.MinTime, d.MinTime)
	// As in etcd, a value of 0 selects the defaults rather than disabling pings.
	if k.Interval == 0 || k.Timeout == 0 {
		k.Interval = d.Interval
		k.Timeout = d.Timeout
	}
	return k
}

func (o *ClientOptions) applyTo(c *CompletedConfig) {
	c.ListenClientURLs = append(o.ListenURLs.list(), o.ListenHTTPURLs.list()...)
	c.ListenClientHTTPURLs = o.ListenHTTPURLs.list()
	c.SlowRequest = o.SlowRequest
	c.AdvertiseClientURLs = o.AdvertiseURLs.list()
	c.MaxRequestBytes = int(o.MaxRequestBytes)
	c.MaxTxnOps = int(o.MaxTxnOps)
	c.MaxConcurrentStreams = cmp.Or(o.MaxConcurrentStreams, math.MaxUint32)
	c.KeepAlive = o.KeepAlive.withDefaults()
	c.KeepAlive.Interval = max(c.KeepAlive.Interval, time.Second) // grpc-go and etcd have the same minimum.
	c.WatchProgressNotifyInterval = min(o.WatchProgressInterval, maxWatchProgressInterval)
	switch {
	case o.WatchProgressInterval == 0: // As in etcd, 0 selects the default.
		c.WatchProgressNotifyInterval = newClientOptions().WatchProgressInterval
	case o.WatchProgressInterval < minWatchProgressInterval:
		c.WatchProgressNotifyInterval = minWatchProgressInterval
		c.Warnings = append(c.Warnings, fmt.Sprintf("--watch-progress-notify-interval is raised to %v, because %v is too short",
			minWatchProgressInterval, o.WatchProgressInterval))
	}
}
