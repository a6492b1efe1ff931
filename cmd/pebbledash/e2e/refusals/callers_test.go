package refusals

import (
	"crypto"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"math/big"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/testing/certs"
)

const (
	suiteA = "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256"
	suiteB = "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384"

	// elsewhere is the caller whose certificate does not name the address from which it connects.
	elsewhere = "at another address"
)

// A caller is a client with its credentials.
type caller struct {
	name string
	cert *tls.Certificate
	// suite, if not zero, is the caller's only cipher suite. It then has only TLS 1.2.
	suite uint16
	// user is the user whose token the caller sends while users are enabled.
	user string
	// triesAll is set if the caller tries all routes. The others try the main ones, to save time.
	triesAll bool
}

func (c caller) tlsConfig() *tls.Config {
	config := &tls.Config{InsecureSkipVerify: true} // The server's certificate is not under test.
	if c.cert != nil {
		// Send the certificate even if the server names other authorities.
		config.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return c.cert, nil }
	}
	if c.suite != 0 {
		config.MaxVersion = tls.VersionTLS12
		config.CipherSuites = []uint16{c.suite}
	}
	return config
}

// pki holds the files and the callers of one draw.
type pki struct {
	folder  string
	callers []caller
}

func (p *pki) path(name string) string { return filepath.Join(p.folder, name) }

func newPKI(t *testing.T) *pki {
	t.Helper()
	p := &pki{folder: t.TempDir()}
	require.NoError(t, os.Mkdir(p.path("other"), 0o700))
	ca, err := certs.New(p.folder, "ca")
	require.NoError(t, err)
	other, err := certs.New(p.path("other"), "other")
	require.NoError(t, err)
	require.NoError(t, ca.Issue("server", "server", "127.0.0.1", "server.test"))
	require.NoError(t, other.Issue("../outsider", "outsider", "127.0.0.1"))
	issue := func(by *certs.Authority, name string, hosts ...string) *tls.Certificate {
		pair, err := by.KeyPair(name, hosts...)
		require.NoError(t, err)
		return &pair
	}
	alice := issue(ca, "alice", "127.0.0.1", "alice.test")
	revoked := issue(ca, "alice", "127.0.0.1", "alice.test")
	nameless := issue(ca, "", "127.0.0.1", "alice.test")
	p.callers = []caller{
		{name: "anonymous", triesAll: true},
		{name: "anonymous with alice's token", user: "alice"},
		{name: "anonymous with bob's token", user: "bob"},
		{name: "root", cert: issue(ca, "root", "127.0.0.1", "root.test")},
		{name: "alice", cert: alice, triesAll: true},
		{name: "alice with suite A", cert: alice, suite: tls.TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256},
		{name: "alice with suite B", cert: alice, suite: tls.TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384},
		{name: "alice with bob's token", cert: alice, user: "bob"},
		{name: "alice, revoked", cert: revoked, triesAll: true},
		{name: "alice of another authority", cert: issue(other, "alice", "127.0.0.1", "alice.test")},
		{name: "bob", cert: issue(ca, "bob", "127.0.0.1", "bob.test")},
		{name: "nameless", cert: nameless},
		{name: "nameless with alice's token", cert: nameless, user: "alice"},
		{name: elsewhere, cert: issue(ca, "far", "192.0.2.1")},
	}
	p.revoke(t, revoked)
	return p
}

// revoke writes revoked.crl. Neither program checks who has signed it.
func (p *pki) revoke(t *testing.T, pair *tls.Certificate) {
	t.Helper()
	cert, err := x509.ParseCertificate(pair.Certificate[0])
	require.NoError(t, err)
	signer := *cert
	signer.KeyUsage = x509.KeyUsageCRLSign
	signer.SubjectKeyId = []byte{1}
	list, err := x509.CreateRevocationList(rand.Reader, &x509.RevocationList{
		Number: big.NewInt(1), ThisUpdate: cert.NotBefore, NextUpdate: cert.NotAfter,
		RevokedCertificateEntries: []x509.RevocationListEntry{{SerialNumber: cert.SerialNumber, RevocationTime: cert.NotBefore}},
	}, &signer, pair.PrivateKey.(crypto.Signer))
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(p.path("revoked.crl"), list, 0o600))
}
