package servicetest

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"log/slog"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"
	"golang.org/x/crypto/bcrypt"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/peer"

	"github.com/pebbledash/pebbledash/gateway/internal/alarms"
	"github.com/pebbledash/pebbledash/gateway/internal/service"
	"github.com/pebbledash/pebbledash/gateway/internal/users"
	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/alarm"
	"github.com/pebbledash/pebbledash/storage/auth"
)

// These values appear in response headers.
const (
	ClusterID = 0xc1
	MemberID  = 0x3e
	Revision  = 7
	Term      = 3
)

// NewBase returns a Base that stops with the test. Its memory has no limit.
func NewBase(tb testing.TB, store *Store) *service.Base {
	tb.Helper()
	log := slog.New(slog.DiscardHandler)
	return &service.Base{
		Position: store, ClusterID: ClusterID, MemberID: MemberID,
		Log: log, Clock: clock.Real{}, Stopping: tb.Context().Done(),
		Users:   users.New(users.Config{Store: store, ClientCertAuth: true, BcryptCost: bcrypt.MinCost, Logger: log, Clock: clock.Real{}}),
		Alarms:  alarms.New(store, log, prometheus.NewGaugeVec(prometheus.GaugeOpts{}, []string{"member", "alarm"})),
		Reserve: func(context.Context, int) (func(), error) { return func() {}, nil },
	}
}

// EnableAuth adds the users root and alice, and turns authentication on. alice may read the keys in [key, end).
func EnableAuth(tb testing.TB, base *service.Base, key, end string) {
	tb.Helper()
	readable := &auth.Permission{Type: auth.ReadOnly, Key: []byte(key), End: []byte(end)}
	for _, change := range []func(*auth.State) ([]auth.Write, error){
		func(st *auth.State) ([]auth.Write, error) { return st.AddUser(auth.Root, nil, true) },
		func(st *auth.State) ([]auth.Write, error) { return st.GrantRole(auth.Root, auth.Root) },
		func(st *auth.State) ([]auth.Write, error) { return st.AddUser("alice", nil, true) },
		func(st *auth.State) ([]auth.Write, error) { return st.AddRole("reader") },
		func(st *auth.State) ([]auth.Write, error) { return st.GrantPermission("reader", readable) },
		func(st *auth.State) ([]auth.Write, error) { return st.GrantRole("alice", "reader") },
		func(st *auth.State) ([]auth.Write, error) { return st.Enable(users.NewSecret()) },
	} {
		require.NoError(tb, base.Users.Change(tb.Context(), change))
	}
	base.Users.Invalidate()
}

// As returns the context of a call whose client certificate names the user.
func As(tb testing.TB, user string) context.Context {
	tb.Helper()
	chain := []*x509.Certificate{{Subject: pkix.Name{CommonName: user}}}
	state := tls.ConnectionState{VerifiedChains: [][]*x509.Certificate{chain}}
	return peer.NewContext(tb.Context(), &peer.Peer{AuthInfo: credentials.TLSInfo{State: state}})
}

// SetCorruptAlarm makes base see a CORRUPT alarm that names its member.
func SetCorruptAlarm(base *service.Base) {
	base.Alarms.Current.Store(&alarms.Set{Corrupt: true, List: []alarm.Alarm{{Kind: alarm.Corrupt, Member: base.MemberID}}})
}
