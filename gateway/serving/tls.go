package serving

import (
	"context"
	"crypto/sha256"
	"crypto/tls"
	"fmt"
	"log/slog"
	"os"
	"sync/atomic"
	"time"

	"k8s.io/apiserver/pkg/server/dynamiccertificates"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/lookup"
	"github.com/pebbledash/pebbledash/pkg/pemfile"
)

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
	// IsBetweenPeers is set if the other side has the same configuration. See [TLS.Refusals].
	IsBetweenPeers bool
	// OwnHosts lists the hosts at which such peers reach this side.
	OwnHosts []string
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
	// resolver serves TLSConfig.CheckAddress. If a lookup outlasts a handshake, the next handshake gets its answer.
	resolver resolver

	// The fields below hold the last valid content of their files, or nil if no file is configured.
	cert, dialCert *dynamiccertificates.DynamicCertKeyPairContent
	ca             *caFile
	revoked        *crlFile
	// controller builds the serving configuration from cert and ca.
	controller *dynamiccertificates.DynamicServingCertificateController

	// sources lists the configured files.
	sources []source
	clients clientCerts
	conns   connections
	gate    gate
	// verdicts caches the results of judge for the current files, by handshakeInfo.sum. Only Run's goroutine accesses it.
	verdicts map[[sha256.Size]byte][]StaleConnection
	// initialRefusals is the result of findRefusals at the start.
	initialRefusals []string
	// refusals is the result of Refusals.
	refusals atomic.Pointer[[]string]
}

// NewTLS loads the files that cfg names. Call [TLS.Run] to reload them when they change.
func NewTLS(cfg TLSConfig, logger *slog.Logger, clk clock.Clock) (*TLS, error) {
	t := &TLS{cfg: cfg, logger: logger, clock: clk, resolver: lookup.New(lookup.Config{Clock: clk, Logger: logger})}
	err := checkFiles(cfg.CertFile, cfg.KeyFile, cfg.DialCertFile, cfg.DialKeyFile, cfg.TrustedCAFile, cfg.CRLFile)
	if err != nil {
		return nil, err
	}
	if cfg.CertFile != "" {
		if t.cert, err = t.loadKeyPair("serving", cfg.CertFile, cfg.KeyFile); err != nil {
			return nil, err
		}
	}
	t.dialCert = t.cert
	if cfg.DialCertFile != "" {
		if t.dialCert, err = t.loadKeyPair("dialing", cfg.DialCertFile, cfg.DialKeyFile); err != nil {
			return nil, err
		}
	}
	if cfg.TrustedCAFile != "" {
		if t.ca, err = loadCAFile(cfg.TrustedCAFile); err != nil {
			return nil, err
		}
		t.ca.AddListener(reloadLogger{t, cfg.TrustedCAFile})
		t.sources = append(t.sources, source{
			file: cfg.TrustedCAFile, load: func(context.Context) error { return t.ca.load() }, validity: t.authorityValidity,
		})
	}
	if cfg.CRLFile != "" {
		if t.revoked, err = loadCRLFile(cfg.CRLFile, reloadLogger{t, cfg.CRLFile}.Enqueue); err != nil {
			return nil, err
		}
		t.sources = append(t.sources, source{file: cfg.CRLFile, load: func(context.Context) error { return t.revoked.load() }})
	}
	t.readValidity()
	t.logExpired()
	t.initialRefusals = t.findRefusals()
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

func (t *TLS) loadKeyPair(purpose, certFile, keyFile string) (*dynamiccertificates.DynamicCertKeyPairContent, error) {
	p, err := dynamiccertificates.NewDynamicServingContentFromFiles(purpose, certFile, keyFile)
	if err != nil {
		return nil, fmt.Errorf("cannot load certificate %s with key %s: %w", certFile, keyFile, err)
	}
	p.AddListener(reloadLogger{t, certFile})
	t.sources = append(t.sources, source{
		file: certFile, keyFile: keyFile, load: p.RunOnce, run: func(ctx context.Context) { p.Run(ctx, 1) },
		validity: func() (from, end time.Time) { return validity(p) },
	})
	return p, nil
}

// initController creates t.controller, which rebuilds the serving configuration when the certificate or CAs change.
func (t *TLS) initController() error {
	base := t.base()
	base.NextProtos = []string{"h2", "http/1.1"}
	var caProvider dynamiccertificates.CAContentProvider // Without a CA file this must be a nil interface, not a nil pointer.
	if t.ca != nil {
		caProvider = t.ca
		base.ClientAuth = tls.RequireAndVerifyClientCert
		base.SessionTicketsDisabled = true // A resumed session would not be checked against a reloaded CA file.
	}
	t.controller = dynamiccertificates.NewDynamicServingCertificateController(base, caProvider, t.cert, nil, nil)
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

// Server returns the TLS configuration for listeners, or nil if there is no certificate. The configuration picks up
// reloaded certificates automatically.
func (t *TLS) Server() *tls.Config {
	if t.controller == nil {
		return nil
	}
	c := t.base()
	c.GetConfigForClient = func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		c, err := t.controller.GetConfigForClient(hello)
		if err != nil {
			return nil, err
		}
		from := hello.Conn.RemoteAddr().String()
		c.VerifyConnection = func(s tls.ConnectionState) error {
			if t.ca == nil {
				t.track(hello.Conn, c, nil)
				return nil
			}
			if err := t.admitFrom(hello.Context(), s.PeerCertificates, from); err != nil {
				return err
			}
			// Track first, so that a concurrent CloseRefused cannot miss a connection that the gate has just admitted.
			t.track(hello.Conn, c, s.PeerCertificates)
			t.clients.add(c, s.PeerCertificates[0], t.clock.Now())
			return t.gate.admit(s.PeerCertificates)
		}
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
		c.VerifyConnection = func(tls.ConnectionState) error {
			t.track(hello.Conn, c, nil) // Verify checks the client's certificate anew for each request.
			return nil
		}
		return c, nil
	}
	return c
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
	c.VerifyConnection = func(s tls.ConnectionState) error {
		err := t.admit(s.PeerCertificates)
		if err == nil && len(s.VerifiedChains) > 0 {
			t.gate.noteServer(s.PeerCertificates[0].Subject.CommonName)
		}
		return err
	}
	return c
}
