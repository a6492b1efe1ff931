package gateway

import (
	"context"
	"net/http"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/pebbledash/pebbledash/gateway/internal/loopback"
	"github.com/pebbledash/pebbledash/gateway/internal/rpcerr"
	"github.com/pebbledash/pebbledash/gateway/internal/users"
	"github.com/pebbledash/pebbledash/storage/auth"
)

// The functions in this file call gateway/internal/users, and translate its errors to gRPC errors.

func newAuthority(cfg *Config, store Store, stopping <-chan struct{}) *users.Authority {
	newTokens := cfg.Tokens
	if newTokens == nil {
		// "simple" is a valid Spec, so this cannot fail.
		newTokens, _ = auth.NewTokensFactory(auth.TokenConfig{Spec: "simple", Clock: cfg.Clock})
	}
	var ignoresCertNames func() bool
	if cfg.Mirror != nil {
		ignoresCertNames = cfg.Mirror.IgnoresCertNames
	}
	return users.New(users.Config{
		IgnoresCertNames: ignoresCertNames,
		Store:            store, Tokens: newTokens(store.Status().MemberID, store), ClientCertAuth: cfg.ClientCertAuth,
		BcryptCost: cfg.BcryptCost, RequestTimeout: cfg.RequestTimeout, Stopping: stopping, Logger: cfg.Logger, Clock: cfg.Clock,
	})
}

// Caller is the sender of a request.
type Caller = users.Caller

// Caller identifies the sender of an HTTP request. The error is a gRPC status.
func (s *Server) Caller(r *http.Request) (Caller, error) {
	by, err := s.Users.IdentifyHTTP(r, func(ctx context.Context, name, password string) (string, error) {
		return s.logIn(ctx, r.RemoteAddr, name, password)
	})
	return by, rpcerr.ToGRPC(err)
}

// logIn calls Authenticate over the loopback connection, so that the login passes admission control and is
// counted in the metrics.
func (s *Server) logIn(ctx context.Context, remoteAddr, name, password string) (string, error) {
	// Attach the HTTP client's address, because admission control queues logins by address. Otherwise all HTTP clients
	// would share the same queues, and one client could block the others with a flood of wrong passwords.
	ctx = loopback.FromAddress(ctx, remoteAddr)
	resp, err := pb.NewAuthClient(s.loopback.Trusted()).Authenticate(ctx, &pb.AuthenticateRequest{Name: name, Password: password})
	return resp.GetToken(), err
}

// TenantOf implements admission.Config.TenantOf. All callers without valid credentials count as one tenant.
func (s *Server) TenantOf(ctx context.Context) (name string, isTenant bool) {
	by, err := s.Users.TryIdentify(ctx)
	if err != nil {
		return "", true
	}
	return by.User(), users.Admin(by) != nil
}
