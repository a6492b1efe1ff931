package app

import (
	"bytes"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"io"
	"log/slog"
	"math/big"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/clock"
)

// pki is a directory of self-signed certificates.
type pki struct {
	dir string
	// writes counts the writes, to give each file a distinct modification time.
	writes int
}

func (p *pki) path(name string) string { return filepath.Join(p.dir, name) }

func (p *pki) write(t *testing.T, name string, blocks ...*pem.Block) {
	t.Helper()
	var b bytes.Buffer
	for _, block := range blocks {
		require.NoError(t, pem.Encode(&b, block))
	}
	p.writes++
	require.NoError(t, os.WriteFile(p.path(name), b.Bytes(), 0o600))
	at := time.Unix(int64(p.writes), 0)
	require.NoError(t, os.Chtimes(p.path(name), at, at))
}

// issue writes name.crt and name.key for hosts, or for 127.0.0.1 if there are none.
func (p *pki) issue(t *testing.T, name string, hosts ...string) tls.Certificate {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	require.NoError(t, err)
	template := &x509.Certificate{
		SerialNumber:          big.NewInt(int64(p.writes) + 1),
		Subject:               pkix.Name{CommonName: name},
		NotBefore:             time.Now().Add(-time.Hour),
		NotAfter:              time.Now().Add(time.Hour),
		DNSNames:              hosts,
		IsCA:                  true,
		BasicConstraintsValid: true,
		ExtKeyUsage:           []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
	}
	if len(hosts) == 0 {
		template.IPAddresses = []net.IP{net.IPv4(127, 0, 0, 1)}
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	require.NoError(t, err)
	keyDER, err := x509.MarshalPKCS8PrivateKey(key)
	require.NoError(t, err)
	p.write(t, name+".crt", &pem.Block{Type: "CERTIFICATE", Bytes: der})
	p.write(t, name+".key", &pem.Block{Type: "PRIVATE KEY", Bytes: keyDER})
	cert, err := tls.LoadX509KeyPair(p.path(name+".crt"), p.path(name+".key"))
	require.NoError(t, err)
	return cert
}

// fetchServerCert connects to address, and returns the certificate that the server presents.
func fetchServerCert(t *testing.T, address string, client *tls.Config) (*x509.Certificate, error) {
	t.Helper()
	conn, err := tls.Dial("tcp", address, client)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	greeting, err := io.ReadAll(conn)
	if err != nil {
		return nil, err
	}
	require.Equal(t, "hello", string(greeting))
	return conn.ConnectionState().PeerCertificates[0], nil
}

func certPool(certs ...tls.Certificate) *x509.CertPool {
	pool := x509.NewCertPool()
	for _, c := range certs {
		pool.AddCert(c.Leaf)
	}
	return pool
}

const (
	eventuallyTimeout = 20 * time.Second
	eventuallyTick    = 5 * time.Millisecond
)

func TestTLS(t *testing.T) {
	p := &pki{dir: t.TempDir()}
	old := p.issue(t, "server")
	alice := p.issue(t, "alice")
	r := startServer(t, testConfig(t,
		"--listen-client-urls=https://127.0.0.1:0", "--listen-metrics-urls=https://127.0.0.1:0",
		"--cert-file="+p.path("server.crt"), "--key-file="+p.path("server.key"),
		"--client-cert-auth", "--trusted-ca-file="+p.path("alice.crt"),
	))
	address := r.server.env.ClientListeners[0].Addr().String()
	client := &tls.Config{RootCAs: certPool(old), Certificates: []tls.Certificate{alice}, NextProtos: []string{"h2"}}

	_, err := fetchServerCert(t, address, client)
	require.NoError(t, err)
	_, err = fetchServerCert(t, address, &tls.Config{RootCAs: certPool(old)})
	require.ErrorContains(t, err, "certificate required")

	// Renew the server's certificate, and then replace the CA. The server must then refuse clients of the old CA.
	renewed := p.issue(t, "server")
	client.RootCAs = certPool(old, renewed)
	require.Eventually(t, func() bool {
		got, err := fetchServerCert(t, address, client)
		require.NoError(t, err)
		return got.SerialNumber.Cmp(renewed.Leaf.SerialNumber) == 0
	}, eventuallyTimeout, eventuallyTick)
	bob := p.issue(t, "bob")
	p.write(t, "alice.crt", &pem.Block{Type: "CERTIFICATE", Bytes: bob.Certificate[0]})
	require.Eventually(t, func() bool {
		r.clock.Advance(time.Minute)
		_, err := fetchServerCert(t, address, client)
		return err != nil
	}, eventuallyTimeout, eventuallyTick)
	client.Certificates = []tls.Certificate{bob}
	_, err = fetchServerCert(t, address, client)
	require.NoError(t, err)
	require.Contains(t, r.log.String(), "reloaded certificates after their file changed")

	r.cancel()
	require.NoError(t, <-r.done)
}

// Members with the same configuration can connect to each other, and other clients cannot. Both sides pick up
// renewed certificates and CAs without a restart.
func TestPeerTLS(t *testing.T) {
	p := &pki{dir: t.TempDir()}
	cert := p.issue(t, "member")
	mallory := p.issue(t, "mallory")
	ca := func(certs ...tls.Certificate) {
		var blocks []*pem.Block
		for _, c := range certs {
			blocks = append(blocks, &pem.Block{Type: "CERTIFICATE", Bytes: c.Certificate[0]})
		}
		p.write(t, "ca.crt", blocks...)
	}
	ca(cert)
	r := startServer(t, testConfig(t,
		"--listen-peer-urls=https://127.0.0.1:0",
		"--peer-cert-file="+p.path("member.crt"), "--peer-key-file="+p.path("member.key"),
		"--peer-client-cert-auth", "--peer-trusted-ca-file="+p.path("ca.crt"),
	))
	address := r.server.env.PeerListeners[0].Addr().String()
	dial := r.server.env.PeerDialTLS
	_, err := fetchServerCert(t, address, dial())
	require.NoError(t, err)
	_, err = fetchServerCert(t, address, &tls.Config{RootCAs: certPool(cert)})
	require.Error(t, err, "a member without a certificate is refused")
	_, err = fetchServerCert(t, address, &tls.Config{RootCAs: certPool(cert), Certificates: []tls.Certificate{mallory}})
	require.Error(t, err, "a certificate from another CA is refused")

	// The dialing side verifies the server.
	ls, err := listen([]url.URL{{Scheme: "https", Host: "127.0.0.1:0"}}, &tls.Config{Certificates: []tls.Certificate{mallory}})
	require.NoError(t, err)
	t.Cleanup(func() { _ = closeAll(ls) })
	go func() {
		if conn, err := ls[0].Accept(); err == nil {
			_ = conn.(*tls.Conn).Handshake()
			conn.Close()
		}
	}()
	_, err = fetchServerCert(t, ls[0].Addr().String(), dial())
	require.ErrorContains(t, err, "signed by unknown authority")

	// Add the new CA first, and then replace the certificate. Both the listener and the dialer must reload the files.
	renewed := p.issue(t, "renewed")
	ca(cert, renewed)
	for _, kind := range []string{".crt", ".key"} {
		content, err := os.ReadFile(p.path("renewed" + kind))
		require.NoError(t, err)
		require.NoError(t, os.WriteFile(p.path("member"+kind), content, 0o600))
	}
	require.Eventually(t, func() bool {
		r.clock.Advance(time.Minute)
		got, err := fetchServerCert(t, address, dial())
		return err == nil && got.Subject.CommonName == "renewed"
	}, eventuallyTimeout, eventuallyTick)
	shown, err := dial().GetClientCertificate(nil)
	require.NoError(t, err)
	require.Equal(t, renewed.Certificate, shown.Certificate)

	r.cancel()
	require.NoError(t, <-r.done)
}

// The client port negotiates both HTTP/2 and HTTP/1.1, because it serves gRPC and health checks.
func TestTLSProtocols(t *testing.T) {
	p := &pki{dir: t.TempDir()}
	cert := p.issue(t, "server")
	ls, err := listen([]url.URL{{Scheme: "https", Host: "127.0.0.1:0"}}, &tls.Config{Certificates: []tls.Certificate{cert}})
	require.NoError(t, err)
	t.Cleanup(func() { _ = closeAll(ls) })
	for _, proto := range []string{"h2", "http/1.1"} {
		go func() {
			if conn, err := ls[0].Accept(); err == nil {
				_ = conn.(*tls.Conn).Handshake()
				conn.Close()
			}
		}()
		conn, err := tls.Dial("tcp", ls[0].Addr().String(), &tls.Config{RootCAs: certPool(cert), NextProtos: []string{proto}})
		require.NoError(t, err)
		require.Equal(t, proto, conn.ConnectionState().NegotiatedProtocol)
		conn.Close()
	}
}

// Self-signed certificates cover the hosts of the member's URLs, and survive a restart.
func TestAutoTLS(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "data")
	shown := func() *x509.Certificate {
		r := startServer(t, testConfig(t, "--data-dir="+dir,
			"--auto-tls", "--listen-client-urls=https://127.0.0.1:0", "--advertise-client-urls=https://a.example:2379",
			"--peer-auto-tls", "--listen-peer-urls=https://127.0.0.1:0",
		))
		pair, err := tls.LoadX509KeyPair(filepath.Join(dir, "fixtures/client/cert.pem"), filepath.Join(dir, "fixtures/client/key.pem"))
		require.NoError(t, err)
		for _, host := range []string{"127.0.0.1", "a.example"} {
			got, err := fetchServerCert(t, r.server.env.ClientListeners[0].Addr().String(), &tls.Config{
				RootCAs: certPool(pair), ServerName: host,
				Time: func() time.Time { return time.Unix(3600, 0) }, // The server's manual clock is near 0.
			})
			require.NoError(t, err)
			require.True(t, got.Equal(pair.Leaf))
		}
		got, err := fetchServerCert(t, r.server.env.PeerListeners[0].Addr().String(), r.server.env.PeerDialTLS())
		require.NoError(t, err)
		require.False(t, got.Equal(pair.Leaf), "peers must use a different certificate")
		r.cancel()
		require.NoError(t, <-r.done)
		return got
	}
	require.True(t, shown().Equal(shown()))
}

func TestTLSErrors(t *testing.T) {
	p := &pki{dir: t.TempDir()}
	p.issue(t, "server")
	p.write(t, "empty.crt")
	for _, c := range []struct{ prefix, want string }{
		{"--", "cannot load certificate"}, {"--peer-", "members: cannot load certificate"},
	} {
		r := runner{
			logClock: stoppedClock(),
			open:     func(context.Context, *Env) (server, error) { t.Error("opened"); return nil, nil },
			clock:    clock.Real{}, stdout: io.Discard, stderr: io.Discard,
		}
		err := r.run(t.Context(), testConfig(t, c.prefix+"cert-file="+p.path("empty.crt"), c.prefix+"key-file="+p.path("server.key")))
		require.ErrorContains(t, err, c.want)
	}
}

// Log lines from Kubernetes' libraries appear in the member's log, at a lower level.
func TestLibraryLog(t *testing.T) {
	var out bytes.Buffer
	log := slog.New(libraryHandler{slog.NewTextHandler(&out, nil)}).With("from", "library")
	log.Info("starting controller")
	log.Error("Unhandled Error")
	log.WithGroup("g").Error("failed", "why", "broken")
	require.Regexp(t, `^\S+ level=WARN msg=failed from=library g.why=broken\n$`, out.String())
}
