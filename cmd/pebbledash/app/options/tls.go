package options

import (
	"crypto/tls"
	"errors"
	"fmt"
	"net/url"
	"slices"

	"github.com/spf13/pflag"

	"github.com/pebbledash/pebbledash/gateway/serving"
)

// SecurityOptions configure TLS.
type SecurityOptions struct {
	Client, Peer sideOptions

	// ValidityYears is the lifetime of self-signed certificates.
	ValidityYears uint
	MinVersion    string
	MaxVersion    string
	CipherSuites  []string
}

// sideOptions holds the TLS flags that exist in two variants: one for clients and one for peers.
type sideOptions struct {
	// prefix is the prefix of the flags' names.
	prefix string

	CertFile       string
	KeyFile        string
	DialCertFile   string
	DialKeyFile    string
	TrustedCAFile  string
	ClientCertAuth bool
	CRLFile        string
	AllowedNames   []string
	AllowedHosts   []string
	AutoTLS        bool
	// SkipSANVerification disables the check that a peer's address matches its certificate. The addresses of clients
	// are never checked.
	SkipSANVerification bool
}

func newSecurityOptions() *SecurityOptions {
	return &SecurityOptions{Peer: sideOptions{prefix: "peer-"}, ValidityYears: 1, MinVersion: "TLS1.2"}
}

// maxValidityYears limits the lifetime of a self-signed certificate, so that its expiry date can still be encoded.
const maxValidityYears = 100

// AddFlags registers the flags for these options with fs.
func (o *SecurityOptions) AddFlags(fs *pflag.FlagSet) {
	c := &o.Client
	p := &o.Peer
	fs.StringVar(&c.CertFile, "cert-file", c.CertFile, "Certificate for serving clients, in PEM. All TLS files are reloaded when they change.")
	fs.StringVar(&c.KeyFile, "key-file", c.KeyFile, "Private key of --cert-file.")
	fs.StringVar(&c.TrustedCAFile, "trusted-ca-file", c.TrustedCAFile,
		"CA certificates used to verify client certificates. If set, every client must present a certificate.")
	fs.BoolVar(&c.ClientCertAuth, "client-cert-auth", c.ClientCertAuth,
		"Require a certificate from every client. Needs --trusted-ca-file.")
	fs.StringVar(&c.CRLFile, "client-crl-file", c.CRLFile, "Certificate revocation list (CRL) for client certificates, in PEM or DER.")
	etcdListVar(fs, &c.AllowedNames, "client-cert-allowed-cn",
		"Accepted common names of clients' certificates, comma-separated. By default all are accepted.")
	etcdListVar(fs, &c.AllowedHosts, "client-cert-allowed-hostname",
		"Host names to accept in client certificates, comma-separated. By default all are accepted.")
	fs.StringVar(&c.DialCertFile, "client-cert-file", c.DialCertFile,
		"Has no effect. In etcd, this is the client certificate that the server uses to connect to itself.")
	fs.StringVar(&c.DialKeyFile, "client-key-file", c.DialKeyFile, "Private key of --client-cert-file.")
	fs.BoolVar(&c.AutoTLS, "auto-tls", c.AutoTLS,
		"Serve clients with a self-signed certificate, which is stored in --data-dir.")

	fs.StringVar(&p.CertFile, "peer-cert-file", p.CertFile,
		"Certificate for serving other members and for connecting to them, in PEM.")
	fs.StringVar(&p.KeyFile, "peer-key-file", p.KeyFile, "Private key of --peer-cert-file.")
	fs.StringVar(&p.DialCertFile, "peer-client-cert-file", p.DialCertFile,
		"Certificate for connecting to other members. (default ${peer-cert-file})")
	fs.StringVar(&p.DialKeyFile, "peer-client-key-file", p.DialKeyFile, "Private key of --peer-client-cert-file.")
	fs.StringVar(&p.TrustedCAFile, "peer-trusted-ca-file", p.TrustedCAFile,
		"Certificate authorities for members. If set, every member that connects needs a certificate.")
	fs.BoolVar(&p.ClientCertAuth, "peer-client-cert-auth", p.ClientCertAuth,
		"Require a certificate from every member that connects. Needs --peer-trusted-ca-file.")
	fs.StringVar(&p.CRLFile, "peer-crl-file", p.CRLFile, "Certificate revocation list (CRL) for members' certificates, in PEM or DER.")
	etcdListVar(fs, &p.AllowedNames, "peer-cert-allowed-cn",
		"Accepted common names of members' certificates, comma-separated. By default all are accepted.")
	etcdListVar(fs, &p.AllowedHosts, "peer-cert-allowed-hostname",
		"Host names to accept in members' certificates, comma-separated. By default all are accepted.")
	fs.BoolVar(&p.SkipSANVerification, "peer-skip-client-san-verification", p.SkipSANVerification,
		"Accept a connection from another member even if its certificate does not list the address that it connects from.")
	fs.BoolVar(&p.AutoTLS, "peer-auto-tls", p.AutoTLS,
		"Encrypt traffic between members with self-signed certificates, which are stored in --data-dir. Members are not verified.")

	fs.UintVar(&o.ValidityYears, "self-signed-cert-validity", o.ValidityYears,
		"Validity period, in years, of the certificates that --auto-tls and --peer-auto-tls generate. An expired "+
			"certificate is replaced at the next start.")
	fs.StringVar(&o.MinVersion, "tls-min-version", o.MinVersion, "Minimum version of TLS, \"TLS1.2\" or \"TLS1.3\".")
	fs.StringVar(&o.MaxVersion, "tls-max-version", o.MaxVersion, "Maximum version of TLS; empty for the newest.")
	etcdListVar(fs, &o.CipherSuites, "cipher-suites",
		"Cipher suites for TLS 1.2, comma-separated, named as in Go's crypto/tls; empty for Go's defaults.")
}

// Validate returns an error for each problem with the options.
func (o *SecurityOptions) Validate() []error {
	errs := append(o.Client.validate(), o.Peer.validate()...)
	if o.Peer.AutoTLS && o.Peer.CertFile == "" {
		if o.Peer.TrustedCAFile != "" {
			errs = append(errs, errors.New("--peer-trusted-ca-file cannot be used with --peer-auto-tls: the members' certificates are self-signed"))
		}
		if o.Peer.DialCertFile != "" {
			errs = append(errs, errors.New("--peer-client-cert-file cannot be used with --peer-auto-tls: the self-signed certificate is used both to serve and to connect"))
		}
	}
	if (o.Client.AutoTLS || o.Peer.AutoTLS) && (o.ValidityYears == 0 || o.ValidityYears > maxValidityYears) {
		errs = append(errs, fmt.Errorf("--self-signed-cert-validity must be between 1 and %d years, not %d", maxValidityYears, o.ValidityYears))
	}
	minVersion, err := tlsVersion("tls-min-version", o.MinVersion)
	errs = appendError(errs, err)
	maxVersion, err := tlsVersion("tls-max-version", o.MaxVersion)
	errs = appendError(errs, err)
	if maxVersion != 0 && minVersion > maxVersion {
		errs = append(errs, fmt.Errorf("--tls-min-version %s is greater than --tls-max-version %s", o.MinVersion, o.MaxVersion))
	}
	if minVersion == tls.VersionTLS13 && len(o.CipherSuites) > 0 {
		errs = append(errs, errors.New("--cipher-suites cannot be configured when only TLS1.3 is enabled (--tls-min-version)"))
	}
	for _, name := range o.CipherSuites {
		if cipherSuite(name) == 0 {
			errs = append(errs, fmt.Errorf("--cipher-suites: unexpected TLS cipher suite %q", name))
		}
	}
	return errs
}

// checkEnforced refuses flags that ask clients for a certificate, if none of the URLs can, and other machines reach one.
// Peers are exempt: to move a cluster to TLS, all members get these flags before any has an https URL.
func (o *SecurityOptions) checkEnforced(urls []url.URL) []error {
	asksForCert := o.Client.TrustedCAFile != "" || o.Client.ClientCertAuth
	i := slices.IndexFunc(urls, func(u url.URL) bool { return !IsLocal(u) })
	if !asksForCert || i < 0 || slices.ContainsFunc(urls, Secure) {
		return nil
	}
	return []error{fmt.Errorf("--trusted-ca-file and --client-cert-auth need TLS, so anybody could connect to %s; "+
		"use https with --cert-file and --key-file, or remove both flags", urls[i].String())}
}

func (o *sideOptions) validate() []error {
	var errs []error
	addError := func(format string, flags ...any) {
		for i, flag := range flags {
			flags[i] = "--" + o.prefix + flag.(string)
		}
		errs = append(errs, fmt.Errorf(format, flags...))
	}
	if (o.CertFile == "") != (o.KeyFile == "") {
		addError("%s and %s must be given together", "cert-file", "key-file")
	}
	if (o.DialCertFile == "") != (o.DialKeyFile == "") {
		addError("%s and %s must be given together", "client-cert-file", "client-key-file")
	}
	if o.ClientCertAuth && o.TrustedCAFile == "" && o.hasCert() {
		addError("%s needs %s", "client-cert-auth", "trusted-ca-file")
	}
	if len(o.AllowedNames) > 0 && len(o.AllowedHosts) > 0 {
		addError("%s and %s cannot be given together", o.flag("cert-allowed-cn"), o.flag("cert-allowed-hostname"))
	}
	for _, f := range []struct {
		flag  string
		given bool
	}{
		{o.flag("crl-file"), o.CRLFile != ""},
		{o.flag("cert-allowed-cn"), len(o.AllowedNames) > 0},
		{o.flag("cert-allowed-hostname"), len(o.AllowedHosts) > 0},
	} {
		if f.given && o.TrustedCAFile == "" {
			addError("%s has no effect without %s", f.flag, "trusted-ca-file")
		}
	}
	return errs
}

// flag returns the name of a flag for o's side. For clients, it turns a name such as "crl-file" into "client-crl-file".
// For peers, it returns the name unchanged, because the caller prepends "peer-".
func (o *sideOptions) flag(name string) string {
	if o.prefix == "" {
		return "client-" + name
	}
	return name
}

// hasCert reports whether a serving certificate is configured or will be generated.
func (o *sideOptions) hasCert() bool { return o.CertFile != "" || o.AutoTLS }

// applyTo copies the TLS options to c.
//
// REQUIRES: the listen URLs in c are set.
func (o *SecurityOptions) applyTo(c *CompletedConfig) {
	c.TLS = o.config(&o.Client)
	c.PeerTLS = o.config(&o.Peer)
	// A member never dials its own client port over TLS, so it needs no client certificate for that port.
	c.TLS.DialCertFile = ""
	c.TLS.DialKeyFile = ""
	if !o.Client.hasCert() {
		// etcd also ignores these files if there is no server certificate.
		c.TLS.TrustedCAFile = ""
		c.TLS.CRLFile = ""
	}
	c.PeerTLS.CheckAddress = !o.Peer.SkipSANVerification
	if o.Peer.TrustedCAFile == "" {
		// If --discovery-srv is set and --peer-trusted-ca-file is not, verify a peer's certificate against the SRV
		// domain instead of the peer's host name. etcd does the same.
		c.PeerTLS.DialHost = c.Discovery.SRV
	}
	c.ClientCertAuth = o.Client.ClientCertAuth
	c.AutoTLS = o.Client.AutoTLS
	c.PeerAutoTLS = o.Peer.AutoTLS
	c.SelfSignedYears = int(o.ValidityYears)
	c.PeerTLS.SelfSigned = o.Peer.AutoTLS && o.Peer.CertFile == ""
	if o.Client.DialCertFile != "" {
		c.Warnings = append(c.Warnings, "--client-cert-file has no effect: this member does not connect to itself")
	}
	// A URL for HTTP alone gives no keys without TLS, if the others ask for a certificate.
	givesNoKeys := func(u url.URL) bool { return c.IsHTTPOnly(u) && c.ClientsNeedCert() }
	o.Client.warn(c, slices.DeleteFunc(slices.Concat(c.ListenClientURLs, c.GroupListenClientURLs.URLs()), givesNoKeys))
	o.Peer.warn(c, c.ListenPeerURLs)
}

func (o *SecurityOptions) config(side *sideOptions) serving.TLSConfig {
	c := serving.TLSConfig{
		CertFile: side.CertFile, KeyFile: side.KeyFile, DialCertFile: side.DialCertFile, DialKeyFile: side.DialKeyFile,
		TrustedCAFile: side.TrustedCAFile, CRLFile: side.CRLFile,
		AllowedNames: slices.Clone(side.AllowedNames), AllowedHosts: slices.Clone(side.AllowedHosts),
	}
	c.MinVersion, _ = tlsVersion("", o.MinVersion) // Validate has rejected invalid values.
	c.MaxVersion, _ = tlsVersion("", o.MaxVersion)
	for _, name := range o.CipherSuites {
		c.CipherSuites = append(c.CipherSuites, cipherSuite(name))
	}
	return c
}

// warn adds warnings about probable mistakes.
func (o *sideOptions) warn(c *CompletedConfig, urls []url.URL) {
	if o.ClientCertAuth && !o.hasCert() {
		c.Warnings = append(c.Warnings, fmt.Sprintf("--%sclient-cert-auth has no effect without TLS", o.prefix))
	}
	if o.TrustedCAFile != "" && !o.hasCert() {
		c.Warnings = append(c.Warnings, fmt.Sprintf("--%[1]strusted-ca-file does not protect this member without --%[1]scert-file and --%[1]skey-file: anybody can connect", o.prefix))
	}
	if o.AutoTLS && o.CertFile != "" {
		c.Warnings = append(c.Warnings, fmt.Sprintf("--%sauto-tls has no effect together with --%scert-file", o.prefix, o.prefix))
	}
	for _, u := range urls {
		switch {
		case Secure(u):
		case o.CertFile != "":
			c.Warnings = append(c.Warnings, fmt.Sprintf("serving %s in plain text although --%scert-file is set", u.String(), o.prefix))
		case o.AutoTLS:
			c.Warnings = append(c.Warnings, fmt.Sprintf("serving %s in plain text although --%sauto-tls is set", u.String(), o.prefix))
		}
	}
}

// tlsVersion parses the name of a TLS version. It returns 0 for an empty name, and 0 with an error for an unknown name.
func tlsVersion(flag, name string) (uint16, error) {
	switch name {
	case "":
		return 0, nil
	case "TLS1.2":
		return tls.VersionTLS12, nil
	case "TLS1.3":
		return tls.VersionTLS13, nil
	}
	return 0, fmt.Errorf("--%s: unexpected TLS version %q (must be one of: TLS1.2, TLS1.3)", flag, name)
}

// cipherSuite returns the ID of the named cipher suite, or 0. Like etcd, it accepts Go's older names.
func cipherSuite(name string) uint16 {
	switch name {
	case "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305", "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305":
		name += "_SHA256"
	}
	for _, c := range append(tls.CipherSuites(), tls.InsecureCipherSuites()...) {
		if c.Name == name {
			return c.ID
		}
	}
	return 0
}

func appendError(errs []error, err error) []error {
	if err != nil {
		return append(errs, err)
	}
	return errs
}
