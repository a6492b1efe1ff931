package serving

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/testing/certs"
)

func newAuthority(t *testing.T, name string) *certs.Authority {
	t.Helper()
	a, err := certs.New(t.TempDir(), name)
	require.NoError(t, err)
	return a
}

// issue returns a certificate for a client, or for a server at 127.0.0.1.
func issue(t *testing.T, a *certs.Authority, name string) tls.Certificate {
	t.Helper()
	pair, err := a.KeyPair(name, "127.0.0.1")
	require.NoError(t, err)
	return pair
}

func pool(authorities ...*certs.Authority) *x509.CertPool {
	p := x509.NewCertPool()
	for _, a := range authorities {
		p.AddCert(a.Certificate())
	}
	return p
}

// folder is where a member finds its certificates.
type folder string

func (f folder) path(name string) string { return filepath.Join(string(f), name) }

// write replaces a file atomically.
func (f folder) write(t *testing.T, name string, blocks ...*pem.Block) {
	t.Helper()
	var content []byte
	for _, b := range blocks {
		content = append(content, pem.EncodeToMemory(b)...)
	}
	require.NoError(t, os.WriteFile(f.path("new"), content, 0o600))
	require.NoError(t, os.Rename(f.path("new"), f.path(name)))
}

// put writes name.crt and name.key, one after the other.
func (f folder) put(t *testing.T, name string, c tls.Certificate) {
	t.Helper()
	der, err := x509.MarshalPKCS8PrivateKey(c.PrivateKey)
	require.NoError(t, err)
	f.write(t, name+".crt", &pem.Block{Type: "CERTIFICATE", Bytes: c.Certificate[0]})
	f.write(t, name+".key", &pem.Block{Type: "PRIVATE KEY", Bytes: der})
}

func (f folder) writeCABundle(t *testing.T, name string, authorities ...*certs.Authority) {
	t.Helper()
	var blocks []*pem.Block
	for _, a := range authorities {
		blocks = append(blocks, &pem.Block{Type: "CERTIFICATE", Bytes: a.Certificate().Raw})
	}
	f.write(t, name, blocks...)
}
