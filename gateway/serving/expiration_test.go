package serving

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"log/slog"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/clock"
)

func TestExpiration(t *testing.T) {
	logger := slog.New(slog.DiscardHandler)
	now := time.Unix(1_000_000_000, 0)
	none, err := NewTLS(TLSConfig{}, logger, clock.NewManual(now))
	require.NoError(t, err)
	_, shown := none.Expiration()
	require.False(t, shown)

	for _, c := range []struct{ serving, dialing, first int }{{1, 0, 1}, {1, 2, 1}, {2, 1, 1}} {
		var cfg TLSConfig
		cfg.CertFile, cfg.KeyFile, _, err = SelfSigned(t.TempDir(), []string{"h"}, c.serving, now)
		require.NoError(t, err)
		if c.dialing > 0 {
			cfg.DialCertFile, cfg.DialKeyFile, _, err = SelfSigned(t.TempDir(), []string{"h"}, c.dialing, now)
			require.NoError(t, err)
		}
		both, err := NewTLS(cfg, logger, clock.NewManual(now))
		require.NoError(t, err)
		first, shown := both.Expiration()
		require.True(t, shown)
		require.WithinDuration(t, now.AddDate(c.first, 0, 0), first, 48*time.Hour, "%+v", c)
	}
}

// Each expired certificate is logged once.
func TestExpired(t *testing.T) {
	log := &logBuffer{}
	now := time.Unix(1_000_000_000, 0)
	var cfg TLSConfig
	var err error
	cfg.CertFile, cfg.KeyFile, _, err = SelfSigned(t.TempDir(), []string{"h"}, 1, now)
	require.NoError(t, err)
	open := func(at time.Time) (*TLS, *clock.Manual) {
		manual := clock.NewManual(at)
		s, err := NewTLS(cfg, slog.New(slog.NewTextHandler(log, nil)), manual)
		require.NoError(t, err)
		return s, manual
	}
	const said = "a certificate has expired"
	s, manual := open(now)
	s.check(t.Context())
	require.Zero(t, log.count(said))
	manual.Advance(400 * 24 * time.Hour) // The certificate expires while the member runs.
	s.check(t.Context())
	s.check(t.Context())
	require.Equal(t, 1, log.count(said))
	open(now.AddDate(2, 0, 0)) // The certificate has already expired at startup.
	require.Equal(t, 2, log.count(said))

	const early = "a certificate is not valid yet"
	require.Zero(t, log.count(early))
	s, _ = open(now.AddDate(0, 0, -7))
	s.check(t.Context())
	require.Equal(t, 1, log.count(early))
}

// testCert is a certificate that has been valid since 1970.
type testCert struct {
	*x509.Certificate
	key *ecdsa.PrivateKey
}

// newTestCert makes a certificate for key, or for a new key if that is nil. Without an issuer it is an authority. All
// authorities have the same name, as when one replaces another.
func newTestCert(t *testing.T, end time.Time, key *ecdsa.PrivateKey, issuer *testCert) *testCert {
	t.Helper()
	var err error
	if key == nil {
		key, err = ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
		require.NoError(t, err)
	}
	c := &testCert{&x509.Certificate{NotBefore: time.Unix(0, 0), NotAfter: end, BasicConstraintsValid: true, IsCA: issuer == nil}, key}
	c.Subject.CommonName = "member"
	if issuer == nil {
		c.Subject.CommonName = "ca"
		issuer = c
	}
	der, err := x509.CreateCertificate(rand.Reader, c.Certificate, issuer.Certificate, key.Public(), issuer.key)
	require.NoError(t, err)
	c.Certificate, err = x509.ParseCertificate(der)
	require.NoError(t, err)
	return c
}

func TestExpiringAuthority(t *testing.T) {
	year := func(n int) time.Time { return time.Date(2000+n, 1, 1, 0, 0, 0, 0, time.UTC) }
	old := newTestCert(t, year(1), nil, nil)
	next := newTestCert(t, year(5), nil, nil)
	prolonged := newTestCert(t, year(4), old.key, nil)
	foreign := newTestCert(t, year(20), nil, nil)
	for _, c := range []struct {
		name    string
		trusted []*testCert
		issuer  *testCert
		want    int
	}{
		{"the only authority", []*testCert{old}, old, 1},
		{"a rotation before the renewal", []*testCert{next, old}, old, 1},
		{"a rotation after the renewal", []*testCert{old, next}, next, 5},
		{"a prolonged authority", []*testCert{old, prolonged, next}, old, 4},
		{"an authority only for the other side", []*testCert{old}, foreign, 1},
		{"two such authorities", []*testCert{old, next}, foreign, 5},
		{"the member's certificate ends first", []*testCert{foreign}, foreign, 10},
	} {
		dir := t.TempDir()
		write := func(name, kind string, blocks ...[]byte) string {
			var content []byte
			for _, der := range blocks {
				content = append(content, pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der})...)
			}
			require.NoError(t, os.WriteFile(filepath.Join(dir, name), content, 0o600))
			return filepath.Join(dir, name)
		}
		own := newTestCert(t, year(10), nil, c.issuer)
		key, err := x509.MarshalECPrivateKey(own.key)
		require.NoError(t, err)
		var trusted [][]byte
		for _, ca := range c.trusted {
			trusted = append(trusted, ca.Raw)
		}
		log := &logBuffer{}
		now := clock.NewManual(year(0))
		s, err := NewTLS(TLSConfig{
			CertFile: write("own.crt", "CERTIFICATE", own.Raw), KeyFile: write("own.key", "EC PRIVATE KEY", key),
			TrustedCAFile: write("ca.crt", "CERTIFICATE", trusted...),
		}, slog.New(slog.NewTextHandler(log, nil)), now)
		require.NoError(t, err)
		first, _ := s.Expiration()
		require.Equal(t, year(c.want), first, c.name)

		now.Advance(year(2).Sub(year(0)))
		s.check(t.Context())
		s.check(t.Context())
		require.Equal(t, c.want == 1, log.count("ca.crt") == 1, c.name)

		write("ca.crt", "CERTIFICATE", foreign.Raw)
		s.check(t.Context())
		first, _ = s.Expiration()
		require.Equal(t, year(10), first, c.name)
	}
}
