package app

import (
	"crypto/tls"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/gateway/serving"
)

func TestClientLoadsRenewedCertificate(t *testing.T) {
	issue := func(host string) (cert, key string) {
		cert, key, _, err := serving.SelfSigned(t.TempDir(), []string{host}, 1, time.Now())
		require.NoError(t, err)
		return cert, key
	}
	var f clientFlags
	f.cert, f.key = issue("old")
	cfg, err := f.tls()
	require.NoError(t, err)
	shown := func() []string {
		c, err := cfg.GetClientCertificate(&tls.CertificateRequestInfo{
			Version:          tls.VersionTLS13,
			SignatureSchemes: []tls.SignatureScheme{tls.ECDSAWithP256AndSHA256, tls.ECDSAWithP521AndSHA512},
		})
		require.NoError(t, err)
		return c.Leaf.DNSNames
	}
	cert, key := issue("new")
	require.NoError(t, os.Rename(cert, f.cert))
	require.Equal(t, []string{"old"}, shown(), "the key is still the old one")
	require.NoError(t, os.Rename(key, f.key))
	require.Equal(t, []string{"new"}, shown())
}
