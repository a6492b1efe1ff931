package users

import (
	"bytes"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/auth"
)

// Anyone can cause failed logins, so they must not flood the log.
func TestFailedLoginsAreLoggedSparingly(t *testing.T) {
	a, _ := newAuthority(t)
	enable(t, a)
	var log bytes.Buffer
	manual := clock.NewManual(time.Unix(1, 0))
	a.cfg.Logger = slog.New(slog.NewTextHandler(&log, nil))
	a.cfg.Clock = manual
	fail := func(name string) {
		_, err := a.Authenticate(t.Context(), name, "guess")
		require.ErrorIs(t, err, auth.ErrAuthFailed)
	}

	fail(strings.Repeat("x", 1<<20))
	require.Less(t, log.Len(), 1024)
	require.Contains(t, log.String(), "x... ")

	log.Reset()
	for range 3 {
		fail("nobody")
	}
	require.Empty(t, log.String())

	manual.Advance(time.Second)
	fail("alice")
	require.Contains(t, log.String(), "user=alice ")
	require.Contains(t, log.String(), "suppressed=3")
}

// An unreadable auth table causes an error on every request. These errors must not flood the log.
func TestUnreadableUsersAreLoggedSparingly(t *testing.T) {
	a, store := newAuthority(t)
	var log bytes.Buffer
	a.cfg.Logger = slog.New(slog.NewTextHandler(&log, nil))
	a.cfg.Clock = clock.NewManual(time.Unix(1, 0))
	a.cfg.Store = unreadableStore{store}
	for range 3 {
		require.True(t, a.Current().DeniesAll())
	}
	require.Equal(t, 1, strings.Count(log.String(), "cannot read users and roles"))
}
