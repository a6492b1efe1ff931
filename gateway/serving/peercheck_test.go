package serving

import (
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestBadRenewalIsReported(t *testing.T) {
	s := newTLSServer(t, func(_ folder, c *TLSConfig) {
		c.IsBetweenPeers = true
		c.CheckAddress = true
		c.OwnHosts = []string{"127.0.0.1", "never.named.test"}
		c.AllowedNames = []string{"server"}
	})
	serverOnly := s.ca.issue(t, "server", "127.0.0.1")
	serverOnly.Leaf.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth}
	der, err := x509.CreateCertificate(rand.Reader, serverOnly.Leaf, s.ca.cert, serverOnly.Leaf.PublicKey, s.ca.key)
	require.NoError(t, err)
	serverOnly.Certificate = [][]byte{der}

	for want, renewed := range map[string]tls.Certificate{
		"unknown authority":                          newAuthority(t, "other").issue(t, "server", "127.0.0.1"),
		`common name "new" is not allowed`:           s.ca.issue(t, "new", "127.0.0.1"),
		"as a server: the certificate is not valid":  s.ca.issue(t, "server"),
		"as a client: the certificate names hosts":   s.ca.issue(t, "server", "127.0.0.2"),
		"as a client: x509: certificate specifies a": serverOnly,
	} {
		logged := s.log.count("will refuse")
		s.folder.put(t, "server", renewed)
		s.check(t.Context())
		require.Contains(t, strings.Join(s.Refusals(), "\n"), want)
		require.Equal(t, logged+len(s.Refusals()), s.log.count("will refuse"))

		s.folder.put(t, "server", s.ca.issue(t, "server", "127.0.0.1"))
		s.check(t.Context())
		require.Empty(t, s.Refusals(), "a fault that the first certificate had too is no news")
	}
}

func TestAdmitsClientsOf(t *testing.T) {
	clients := newTLSServer(t, nil)
	sharing := func(change func(*TLSConfig)) *TLS {
		return newTLSServer(t, func(f folder, c *TLSConfig) {
			f.write(t, "ca.crt", append(newAuthority(t, "second").pem(), clients.ca.pem()...))
			change(c)
		}).TLS
	}
	require.True(t, sharing(func(*TLSConfig) {}).AdmitsClientsOf(clients.TLS))
	require.False(t, sharing(func(c *TLSConfig) { c.AllowedNames = []string{"member"} }).AdmitsClientsOf(clients.TLS))
	require.False(t, sharing(func(c *TLSConfig) { c.AllowedHosts = []string{"m1.test"} }).AdmitsClientsOf(clients.TLS))
	require.False(t, newTLSServer(t, nil).AdmitsClientsOf(clients.TLS), "the authorities have only their name in common")
}
