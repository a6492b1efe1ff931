package serving

import (
	"log/slog"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/clock"
)

func TestExpiration(t *testing.T) {
	logger, now := slog.New(slog.DiscardHandler), time.Unix(1_000_000_000, 0)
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
	log, now := &logBuffer{}, time.Unix(1_000_000_000, 0)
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
