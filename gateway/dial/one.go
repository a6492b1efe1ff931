package dial

import (
	"context"
	"errors"

	"google.golang.org/grpc"

	"github.com/pebbledash/pebbledash/pkg/lookup"
)

// One connects to a single endpoint, which may be a learner or lack a quorum. It ignores cfg.Endpoints. If the member cannot
// serve the user's login, the connection has no user, and lacksLogin is set. Errors do not name the endpoint.
func One(ctx context.Context, cfg Config, endpoint string) (_ *grpc.ClientConn, lacksLogin bool, _ error) {
	names := lookup.New(lookup.Config{})
	accept := func(context.Context, *grpc.ClientConn) error { return nil }
	cfg.Endpoints = []string{endpoint}
	anonymous := cfg
	anonymous.User = ""
	conn, _, err := first(ctx, anonymous, names, ping, accept)
	if err != nil || cfg.User == "" {
		return conn, false, withoutEndpoint(err)
	}
	withUser, _, err := first(ctx, cfg, names, logIn, accept)
	if cannotServe(err) {
		return conn, true, nil
	}
	_ = conn.Close()
	return withUser, false, withoutEndpoint(err)
}

// withoutEndpoint returns the cause of an error of first, for a single endpoint.
func withoutEndpoint(err error) error {
	if joined, ok := err.(interface{ Unwrap() []error }); ok {
		err = joined.Unwrap()[0]
	}
	if cause := errors.Unwrap(err); cause != nil {
		return cause
	}
	return err
}
