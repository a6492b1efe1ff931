package options

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/pflag"
)

// passwordFlag is the name of the flag for the discovery service's password.
const passwordFlag = "discovery-password"

// DiscoveryOptions configure how a new cluster finds its members through DNS or a discovery service.
type DiscoveryOptions struct {
	DiscoveryConfig
	// user is a user name, optionally followed by a colon and the password.
	user string
}

const whyNoV2Service = "the v2 discovery service no longer exists; use --initial-cluster, --discovery-srv or --discovery-endpoints"

// DiscoveryConfig configures the discovery of members. It is empty if --initial-cluster names the members.
type DiscoveryConfig struct {
	// V2 is the URL of a v2 discovery service, which is not supported. Setting it is an error for a new member.
	V2 string

	// SRV is the DNS domain whose SRV records list the members.
	SRV string
	// ServiceName is a suffix for the names of the SRV records.
	ServiceName string

	// Endpoints are the endpoints of the discovery service. Token identifies the cluster at that service.
	Endpoints []string
	Token     string

	DialTimeout, RequestTimeout     time.Duration
	KeepAliveTime, KeepAliveTimeout time.Duration

	// Insecure disables TLS. SkipVerify accepts any certificate.
	Insecure, SkipVerify             bool
	CertFile, KeyFile, TrustedCAFile string
	ServerName                       string
	User, Password, AuthToken        string
}

// Used reports whether any kind of discovery is configured.
func (c *DiscoveryConfig) Used() bool { return c.SRV != "" || len(c.Endpoints) > 0 || c.V2 != "" }

func newDiscoveryOptions() *DiscoveryOptions {
	return &DiscoveryOptions{DiscoveryConfig: DiscoveryConfig{
		DialTimeout: 2 * time.Second, RequestTimeout: 5 * time.Second,
		KeepAliveTime: 2 * time.Second, KeepAliveTimeout: 6 * time.Second, Insecure: true,
	}}
}

// AddFlags adds the discovery flags to fs.
func (o *DiscoveryOptions) AddFlags(fs *pflag.FlagSet) {
	fs.StringVar(&o.V2, "discovery", o.V2, "Ignored if the data directory already holds a member. Otherwise this flag "+
		"is an error, because "+whyNoV2Service+".")
	fs.StringVar(&o.SRV, "discovery-srv", o.SRV,
		"DNS domain whose SRV records _etcd-server-ssl._tcp and _etcd-server._tcp name the members of a new cluster.")
	fs.StringVar(&o.ServiceName, "discovery-srv-name", o.ServiceName, "Suffix of the SRV record names, as in _etcd-server-ssl-SUFFIX._tcp.")
	etcdListVar(fs, &o.Endpoints, "discovery-endpoints",
		"Comma-separated endpoints of the discovery service. The members of a new cluster use this service to find each other.")
	fs.StringVar(&o.Token, "discovery-token", o.Token,
		"Name of the new cluster at the discovery service. The expected number of members is read from the key "+
			"/_etcd/registry/TOKEN/_config/size.")
	fs.DurationVar(&o.DialTimeout, "discovery-dial-timeout", o.DialTimeout, "Timeout for connecting to the discovery service.")
	fs.DurationVar(&o.RequestTimeout, "discovery-request-timeout", o.RequestTimeout, "Timeout for requests to the discovery service.")
	fs.DurationVar(&o.KeepAliveTime, "discovery-keepalive-time", o.KeepAliveTime, "Time without traffic after which the discovery service is pinged.")
	fs.DurationVar(&o.KeepAliveTimeout, "discovery-keepalive-timeout", o.KeepAliveTimeout, "Time to wait for the discovery service to answer a keepalive ping.")
	fs.BoolVar(&o.Insecure, "discovery-insecure-transport", o.Insecure, "Connect to the discovery service without TLS, except to endpoints that begin with https.")
	fs.BoolVar(&o.SkipVerify, "discovery-insecure-skip-tls-verify", o.SkipVerify, "Do not verify the discovery service's certificate. For tests only.")
	fs.StringVar(&o.CertFile, "discovery-cert", o.CertFile, "Client certificate for the discovery service.")
	fs.StringVar(&o.KeyFile, "discovery-key", o.KeyFile, "Private key of --discovery-cert.")
	fs.StringVar(&o.TrustedCAFile, "discovery-cacert", o.TrustedCAFile, "File with the CA certificates used to verify "+
		"the discovery service's certificate.")
	fs.StringVar(&o.ServerName, "discovery-server-name", o.ServerName,
		"Server name to expect in the discovery service's certificate, if it differs from the endpoint's host name. In "+
			"etcd, this option exists only in the configuration file.")
	fs.StringVar(&o.user, "discovery-user", o.user, "User for the discovery service, as name[:password].")
	fs.StringVar(&o.Password, passwordFlag, o.Password, "Password for --discovery-user. Alternatively, set "+
		"--discovery-user to name:password.")
	fs.StringVar(&o.AuthToken, "discovery-auth-token", o.AuthToken,
		"Authentication token for the discovery service, as an alternative to --discovery-user. etcd accepts this "+
			"setting only in its configuration file.")
}

// Validate returns an error for each problem with the options.
func (o *DiscoveryOptions) Validate(hasInitialCluster, hasData bool) []error {
	var errs []error
	if o.V2 != "" && !hasData {
		errs = append(errs, errors.New("--discovery is not supported: "+whyNoV2Service))
	}
	numMethods := 0
	for _, isUsed := range []bool{hasInitialCluster, o.SRV != "", len(o.Endpoints) > 0} {
		if isUsed {
			numMethods++
		}
	}
	if numMethods > 1 {
		errs = append(errs, errors.New("--initial-cluster, --discovery-srv and --discovery-endpoints are mutually exclusive"))
	}
	if (o.Token == "") != (len(o.Endpoints) == 0) {
		errs = append(errs, errors.New("--discovery-token and --discovery-endpoints must be given together"))
	}
	if len(o.Endpoints) == 0 {
		return errs // The flags below are unused.
	}
	if !hasData && o.RequestTimeout <= 0 {
		errs = append(errs, fmt.Errorf("--discovery-request-timeout must be more than 0, not %v", o.RequestTimeout))
	}
	if (o.CertFile == "") != (o.KeyFile == "") {
		errs = append(errs, errors.New("--discovery-cert and --discovery-key must be given together"))
	}
	if user, _, hasPassword := strings.Cut(o.user, ":"); o.user != "" && !hasPassword && o.Password == "" {
		errs = append(errs, fmt.Errorf("--discovery-user has no password: set --discovery-password, or use "+
			"--discovery-user=%s:PASSWORD", user))
	}
	return errs
}

func (o *DiscoveryOptions) applyTo(c *CompletedConfig) {
	if o.ServiceName != "" && o.SRV == "" {
		c.Warnings = append(c.Warnings, "--discovery-srv-name has no effect without --discovery-srv")
	}
	c.Discovery = o.DiscoveryConfig
	c.Discovery.Endpoints = slices.Clone(o.Endpoints)
	c.Discovery.User = o.user
	if name, password, hasPassword := strings.Cut(o.user, ":"); hasPassword && o.Password == "" {
		c.Discovery.User = name
		c.Discovery.Password = password
	}
}
