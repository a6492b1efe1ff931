package serving

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"k8s.io/apiserver/pkg/server/dynamiccertificates"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/pemfile"
)

// checkInterval is how often Run polls the TLS files, in case the file system sends no change notifications.
const checkInterval = 2 * time.Second

// TLSConfig configures TLS between a member and its clients or its peers.
type TLSConfig struct {
	// CertFile and KeyFile hold the serving certificate and its key, if the member serves TLS.
	CertFile string
	KeyFile  string
	// DialCertFile and DialKeyFile name the files of the client certificate and key for outgoing connections. They
	// default to CertFile and KeyFile.
	DialCertFile string
	DialKeyFile  string
	// TrustedCAFile holds the CAs that verify clients and servers. Setting it makes client certificates mandatory.
	// Without it, servers are verified with the system's CAs.
	TrustedCAFile string
	// CRLFile lists revoked certificates, in PEM or DER. As in etcd, only their serial numbers are compared.
	CRLFile string
	// AllowedNames, if set, lists the common names that are accepted in the other side's certificate.
	AllowedNames []string
	// AllowedHosts, if set, requires the other side's certificate to be valid for one of these hosts. Do not combine it
	// with AllowedNames.
	AllowedHosts []string
	// DialHost is the name that a server's certificate must have. It defaults to the dialed host.
	DialHost string
	// CheckAddress requires a client's address to match a host in its certificate. Certificates without hosts are
	// exempt.
	CheckAddress bool
	// SelfSigned is set if both ends of a connection use self-signed certificates, which cannot be verified.
	SelfSigned bool
	// MinVersion and MaxVersion are as in crypto/tls. They default to TLS 1.2 and the newest
	// version.
	MinVersion, MaxVersion uint16
	// CipherSuites applies to TLS 1.2. If it is empty, Go chooses.
	CipherSuites []uint16
}

// TLS holds the loaded files of a TLSConfig. Its methods may be called concurrently.
type TLS struct {
	cfg    TLSConfig
	logger *slog.Logger
	clock  clock.Clock

	// The fields below hold the last valid content of their files, or nil if no file is configured.
	cert, dialCert *dynamiccertificates.DynamicCertKeyPairContent
	ca             *caFile
	revoked        *crlFile
	// controller builds the serving configuration from cert and ca.
	controller *dynamiccertificates.DynamicServingCertificateController

	// sources lists the configured files.
	sources []source
}

// source is a file that is reloaded when it changes.
type source struct {
	file string
	// keyFile is the path of the private key if the source is a certificate with a key. Otherwise it is empty.
	keyFile string
	load    func(context.Context) error
	// run watches the files until the context ends. It may be nil.
	run func(context.Context)
	// pair holds the loaded certificate and key. It is nil for other kinds of files.
	pair *dynamiccertificates.DynamicCertKeyPairContent
	// loggedNotAfter is the expiry time of the last certificate that was logged as expired. It prevents repeated
	// warnings.
	loggedNotAfter time.Time
	// loggedNotBefore is the NotBefore time of the last certificate that was logged as not yet valid.
	loggedNotBefore time.Time
	// lastError is the error message from the last check of the file. Only Run's goroutine accesses it.
	lastError string
}

// NewTLS loads the files that cfg names. Call [TLS.Run] to reload them when they change.
func NewTLS(cfg TLSConfig, logger *slog.Logger, clk clock.Clock) (*TLS, error) {
	t := &TLS{cfg: cfg, logger: logger, clock: clk}
	err := checkFiles(cfg.CertFile, cfg.KeyFile, cfg.DialCertFile, cfg.DialKeyFile, cfg.TrustedCAFile, cfg.CRLFile)
	if err != nil {
		return nil, err
	}
	if cfg.CertFile != "" {
		if t.cert, err = t.pair("serving", cfg.CertFile, cfg.KeyFile); err != nil {
			return nil, err
		}
	}
	t.dialCert = t.cert
	if cfg.DialCertFile != "" {
		if t.dialCert, err = t.pair("dialing", cfg.DialCertFile, cfg.DialKeyFile); err != nil {
			return nil, err
		}
	}
	if cfg.TrustedCAFile != "" {
		if t.ca, err = loadAuthorities(cfg.TrustedCAFile); err != nil {
			return nil, err
		}
		t.ca.AddListener(reloadLogger{t, cfg.TrustedCAFile})
		t.sources = append(t.sources, source{file: cfg.TrustedCAFile, load: func(context.Context) error { return t.ca.load() }})
	}
	if cfg.CRLFile != "" {
		if t.revoked, err = loadRevoked(cfg.CRLFile, reloadLogger{t, cfg.CRLFile}.Enqueue); err != nil {
			return nil, err
		}
		t.sources = append(t.sources, source{file: cfg.CRLFile, load: func(context.Context) error { return t.revoked.load() }})
	}
	t.logExpired()
	if t.cert == nil {
		return t, nil
	}
	return t, t.initController()
}

// checkFiles checks PEM files before they are loaded, to give clearer errors than the loaders do.
func checkFiles(names ...string) error {
	for _, name := range names {
		content, err := os.ReadFile(name)
		if err != nil {
			continue // The read error is reported later, when the file is loaded.
		}
		if err := pemfile.Check(content); err != nil {
			return fmt.Errorf("cannot load %s: %w", name, err)
		}
	}
	return nil
}

func (t *TLS) pair(purpose, certFile, keyFile string) (*dynamiccertificates.DynamicCertKeyPairContent, error) {
	p, err := dynamiccertificates.NewDynamicServingContentFromFiles(purpose, certFile, keyFile)
	if err != nil {
		return nil, fmt.Errorf("cannot load certificate %s with key %s: %w", certFile, keyFile, err)
	}
	p.AddListener(reloadLogger{t, certFile})
	t.sources = append(t.sources, source{file: certFile, keyFile: keyFile, load: p.RunOnce, run: func(ctx context.Context) { p.Run(ctx, 1) }, pair: p})
	return p, nil
}

// initController creates t.controller, which rebuilds the serving configuration when the certificate or CAs change.
func (t *TLS) initController() error {
	base := t.base()
	base.NextProtos = []string{"h2", "http/1.1"}
	var authorities dynamiccertificates.CAContentProvider // Without a CA file this must be a nil interface, not a nil pointer.
	if t.ca != nil {
		authorities = t.ca
		base.ClientAuth = tls.RequireAndVerifyClientCert
		base.SessionTicketsDisabled = true // A resumed session would not be checked against a reloaded CA file.
	}
	t.controller = dynamiccertificates.NewDynamicServingCertificateController(base, authorities, t.cert, nil, nil)
	if err := t.controller.RunOnce(); err != nil {
		return fmt.Errorf("cannot load certificate: %w", err)
	}
	t.cert.AddListener(t.controller)
	if t.ca != nil {
		t.ca.AddListener(t.controller)
	}
	return nil
}

func (t *TLS) base() *tls.Config {
	return &tls.Config{
		MinVersion:   max(t.cfg.MinVersion, tls.VersionTLS12),
		MaxVersion:   t.cfg.MaxVersion,
		CipherSuites: t.cfg.CipherSuites,
	}
}

// reloadLogger logs a message whenever a changed certificate, CA or CRL file has been reloaded.
type reloadLogger struct {
	t    *TLS
	file string
}

// Enqueue implements dynamiccertificates.Listener.
func (l reloadLogger) Enqueue() {
	l.t.logger.Info("reloaded certificates after their file changed", "file", l.file)
}

// Run reloads changed files until ctx ends.
func (t *TLS) Run(ctx context.Context) {
	if len(t.sources) == 0 {
		return
	}
	var all sync.WaitGroup
	defer all.Wait()
	for _, s := range t.sources {
		if s.run != nil {
			all.Go(func() { s.run(ctx) })
		}
	}
	if t.controller != nil {
		all.Go(func() { t.controller.Run(1, ctx.Done()) })
	}
	ticker := t.clock.NewTicker(checkInterval)
	defer ticker.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C():
			t.check(ctx)
		}
	}
}

// check reloads every file, and logs each problem once.
func (t *TLS) check(ctx context.Context) {
	for i := range t.sources {
		s := &t.sources[i]
		err := checkFiles(s.file, s.keyFile)
		if err == nil {
			err = s.load(ctx)
		}
		problem := ""
		if err != nil {
			problem = err.Error()
		}
		if problem != "" && problem != s.lastError {
			t.logger.Error("cannot reload certificates, still using the old ones", "file", s.file, "error", problem)
		}
		s.lastError = problem
	}
	t.logExpired()
}

// Server returns the TLS configuration for listeners, or nil if there is no certificate. The configuration picks up
// reloaded certificates automatically.
func (t *TLS) Server() *tls.Config {
	if t.controller == nil {
		return nil
	}
	c := t.base()
	c.GetConfigForClient = func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		c, err := t.controller.GetConfigForClient(hello)
		if err != nil || t.ca == nil {
			return c, err
		}
		from := hello.Conn.RemoteAddr().String()
		c.VerifyConnection = func(s tls.ConnectionState) error { return t.admitFrom(hello.Context(), s.PeerCertificates, from) }
		return c, nil
	}
	return c
}

// ServerRequestingCert is like Server, but the handshake only asks for a client certificate. It neither requires nor
// verifies one. The caller checks each HTTP request later, with Verify.
func (t *TLS) ServerRequestingCert() *tls.Config {
	if t.controller == nil {
		return nil
	}
	c := t.base()
	c.GetConfigForClient = func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		c, err := t.controller.GetConfigForClient(hello)
		if err != nil {
			return nil, err
		}
		c = c.Clone()
		c.ClientAuth = tls.RequestClientCert
		return c, nil
	}
	return c
}

// Verify checks the client certificate of an HTTP request, and sets r.TLS.VerifiedChains. It is for connections whose
// TLS handshake left the certificate unchecked. It applies the same rules as [TLS.Server].
func (t *TLS) Verify(r *http.Request) error {
	if t.ca == nil {
		return nil
	}
	if r.TLS == nil {
		return errors.New("a client certificate is required, but this connection does not use TLS; use https")
	}
	shown := r.TLS.PeerCertificates
	if len(shown) == 0 {
		return errors.New("the client presented no certificate")
	}
	opts, ok := t.ca.VerifyOptions()
	if !ok {
		return errors.New("no trusted CA is loaded")
	}
	opts.Intermediates = x509.NewCertPool()
	for _, c := range shown[1:] {
		opts.Intermediates.AddCert(c)
	}
	chains, err := shown[0].Verify(opts)
	if err != nil {
		return err
	}
	if err := t.admitFrom(r.Context(), shown, r.RemoteAddr); err != nil {
		return err
	}
	state := *r.TLS
	state.VerifiedChains = chains
	r.TLS = &state
	return nil
}

// ClientConfig returns the current configuration for one outgoing connection.
func (t *TLS) ClientConfig() *tls.Config {
	c := t.base()
	c.InsecureSkipVerify = t.cfg.SelfSigned
	c.ServerName = t.cfg.DialHost
	if t.ca != nil {
		if opts, ok := t.ca.VerifyOptions(); ok {
			c.RootCAs = opts.Roots
		}
	}
	if t.dialCert != nil {
		c.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
			pair, err := tls.X509KeyPair(t.dialCert.CurrentCertKeyContent())
			return &pair, err
		}
	}
	c.VerifyConnection = func(s tls.ConnectionState) error { return t.admit(s.PeerCertificates) }
	return c
}

// admit checks a verified certificate chain (leaf first) against AllowedNames, AllowedHosts and the revocation lists.
func (t *TLS) admit(shown []*x509.Certificate) error {
	if len(shown) == 0 {
		return errors.New("the other side presented no certificate")
	}
	own := shown[0]
	isFor := func(host string) bool { return own.VerifyHostname(host) == nil }
	switch names, hosts := t.cfg.AllowedNames, t.cfg.AllowedHosts; {
	case len(names) > 0 && !slices.Contains(names, own.Subject.CommonName):
		return fmt.Errorf("the certificate's common name %q is not allowed", own.Subject.CommonName)
	case len(hosts) > 0 && !slices.ContainsFunc(hosts, isFor):
		return fmt.Errorf("the certificate of %q is not valid for any of the allowed hosts", own.Subject.CommonName)
	case t.revoked == nil:
		return nil
	}
	return t.revoked.check(shown)
}

// admitFrom is like admit, but also enforces TLSConfig.CheckAddress.
func (t *TLS) admitFrom(ctx context.Context, shown []*x509.Certificate, from string) error {
	if err := t.admit(shown); err != nil || !t.cfg.CheckAddress {
		return err
	}
	return checkAddress(ctx, shown[0], from)
}

// checkAddress checks that the client connects from a host that its certificate names, if it names any.
func checkAddress(ctx context.Context, cert *x509.Certificate, from string) error {
	host, _, err := net.SplitHostPort(from)
	if err != nil || len(cert.IPAddresses)+len(cert.DNSNames) == 0 {
		return nil //nolint:nilerror // a Unix socket has no port, and no address to check
	}
	ip, _, _ := strings.Cut(host, "%") // Strip the IPv6 zone, which certificates do not contain.
	if len(cert.IPAddresses) > 0 && cert.VerifyHostname(ip) == nil {
		return nil
	}
	// Try a reverse lookup of the address, then a forward lookup of the certificate's names.
	called, _ := net.DefaultResolver.LookupAddr(ctx, host)
	for _, name := range called {
		if cert.VerifyHostname(name) == nil {
			return nil
		}
	}
	for _, name := range cert.DNSNames {
		if addresses, err := net.DefaultResolver.LookupHost(ctx, name); err == nil && slices.Contains(addresses, host) {
			return nil
		}
	}
	return fmt.Errorf("the certificate is valid for the IP addresses %v and the DNS names %q, but the connection comes from %s",
		cert.IPAddresses, cert.DNSNames, host)
}
