package users

import (
	"context"
	"errors"
	"strings"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"

	"github.com/pebbledash/pebbledash/storage/auth"
	"github.com/pebbledash/pebbledash/storage/evaluate"
)

// JSONHeader is a gRPC metadata key. It marks the calls that come through the JSON API.
const JSONHeader = "grpcgateway-accept"

// errWouldBlock means that a non-blocking identification or permission check gave up, because it would have had to
// wait. See TryIdentify.
var errWouldBlock = errors.New("users: cannot authenticate or authorize the caller without blocking")

// A Caller is the sender of a request.
type Caller struct {
	// Identity is zero while authentication is off, and for a caller without credentials.
	Identity auth.Identity
	// State holds the users and roles that were used to identify the caller.
	State *auth.State

	authority *Authority
	// callCtx is the context of the gRPC call. Recheck reads the caller's credentials from it.
	callCtx     context.Context //nolint:containedctx // A Caller lives as long as its call.
	nonblocking bool
}

// User returns the user name. It is empty while authentication is off.
func (c Caller) User() string { return c.Identity.User }

// TableVersion returns the version of c.State. The store compares this version with the auth table's current
// version.
func (c Caller) TableVersion() evaluate.TableVersion {
	return evaluate.TableVersion{Table: auth.Table, Version: c.State.Version()}
}

// Identify returns the caller of a gRPC call. It may block to fetch the latest users.
func (a *Authority) Identify(ctx context.Context) (Caller, error) {
	return a.identifyFrom(ctx, a.Current())
}

// identifyFrom identifies the caller with the given users and roles. If that fails, it tries the latest.
func (a *Authority) identifyFrom(ctx context.Context, known *auth.State) (Caller, error) {
	by, err := a.identify(ctx, known)
	if err == nil {
		return by, nil
	}
	// This member might not know the user or the new password yet.
	st, failed := a.latest(ctx)
	if failed != nil || st.Version() == by.State.Version() {
		return by, err
	}
	return a.identify(ctx, st)
}

// TryIdentify is like Identify, but fails instead of blocking. Checks on the returned Caller never block either.
// After any error, retry with Identify.
func (a *Authority) TryIdentify(ctx context.Context) (Caller, error) {
	st := a.state.Load()
	if st == nil {
		return Caller{}, errWouldBlock
	}
	by, err := a.identify(ctx, st)
	by.nonblocking = true
	return by, err
}

// IdentifyLatest is like Identify, but reads the users and roles linearizably.
func (a *Authority) IdentifyLatest(ctx context.Context) (Caller, error) {
	st, err := a.latest(ctx)
	if err != nil {
		return Caller{}, err
	}
	return a.identify(ctx, st)
}

// Recheck repeats a permission check if the users or roles may have changed since the caller was identified. The
// check does not fail just because the caller's token has expired during the request.
//
// A request that has blocked for any reason must call Recheck before sending data, because the permission may have been
// revoked in the meantime.
func (c Caller) Recheck(may Rule) error {
	if !c.IsOutdated() {
		return nil
	}
	now, err := c.Refreshed()
	if err != nil {
		return err
	}
	return may(now)
}

// CheckAgain checks the caller against this member's current users and roles. Unlike Recheck, it treats the request as new.
//
// A linearizable call of the store brings the users and roles up to date. After such a call CheckAgain is as strict as
// [Authority.CheckLatest], and needs no round trip.
func (c Caller) CheckAgain(may Rule) error {
	if !c.IsOutdated() {
		return may(c)
	}
	_, err := c.authority.checkWith(c.callCtx, c.authority.Current(), may)
	return err
}

// IsOutdated reports whether the users or roles may have changed on this member since the caller was identified.
func (c Caller) IsOutdated() bool {
	return c.authority != nil && mayBeNewer(c.authority.Current(), c.State)
}

// Refreshed returns the caller with this member's current users and roles. It fails if a change has ended the caller's
// token, but not if the token has merely expired.
//
// REQUIRES: c.IsOutdated().
func (c Caller) Refreshed() (Caller, error) {
	st := c.authority.Current()
	// Identify the caller again if authentication was off, because the credentials were ignored then. Do the same if
	// the user's tokens have ended, because the credentials may be one of them.
	if u, err := st.User(c.User()); !c.State.Enabled() || st.IsOutdated() || (err == nil && u.PasswordRevision > c.State.Revision()) {
		return c.authority.identify(c.callCtx, st)
	}
	c.State = st
	if c.Identity.Revision != 0 {
		c.Identity.Revision = st.Revision()
	}
	return c, nil
}

// PredatesUsers reports whether the first users or roles might have appeared on this member since the caller was
// identified. If so, the caller's permission must be checked again.
func (a *Authority) PredatesUsers(by Caller) bool {
	return by.State.Version() == 0 && mayBeNewer(a.Current(), by.State)
}

// mayBeNewer reports whether the auth table might have changed between the two states.
func mayBeNewer(current, old *auth.State) bool {
	// DeniesAll means that the table could not be read. Its version is then unknown, so assume that it has changed.
	return current.Version() > old.Version() || current.DeniesAll()
}

func (a *Authority) identify(ctx context.Context, st *auth.State) (Caller, error) {
	by := Caller{State: st, authority: a, callCtx: ctx}
	if st.IsOutdated() && !IsOwner(ctx) && ctx.Value(despiteOutdated{}) == nil {
		return by, auth.ErrOutdated
	}
	if !st.Enabled() {
		return by, nil
	}
	tokens := metadata.ValueFromIncomingContext(ctx, rpctypes.TokenFieldNameGRPC)
	if len(tokens) == 0 {
		tokens = metadata.ValueFromIncomingContext(ctx, rpctypes.TokenFieldNameSwagger)
	}
	if len(tokens) > 0 {
		var ok bool
		by.Identity, ok = a.cfg.Tokens.Verify(st, strings.TrimPrefix(tokens[0], "Bearer "))
		if !ok {
			return by, auth.ErrInvalidAuthToken
		}
		return by, st.CheckToken(by.Identity)
	}
	by.Identity = a.connectionIdentity(ctx, st)
	return by, nil
}

// connectionIdentity returns the identity of a caller that sends no token.
func (a *Authority) connectionIdentity(ctx context.Context, st *auth.State) auth.Identity {
	if name, ok := a.commonName(ctx); ok {
		return auth.Identity{User: name, Revision: st.Revision()}
	}
	if IsOwner(ctx) {
		return auth.Identity{User: auth.Root, Revision: st.Revision()}
	}
	return auth.Identity{}
}

// WouldBeAdminWithoutToken reports whether the caller's connection makes it an administrator among the given users.
func (a *Authority) WouldBeAdminWithoutToken(ctx context.Context, st *auth.State) bool {
	return st.CheckAdmin(a.connectionIdentity(ctx, st)) == nil
}

type despiteOutdated struct{}

// DespiteOutdated returns a context whose caller is identified even by users that are out of date ([auth.ErrOutdated]). It
// is for the calls that show or end that state. They must return no keys.
func DespiteOutdated(ctx context.Context) context.Context {
	return context.WithValue(ctx, despiteOutdated{}, true)
}

// Owner is the credentials.AuthInfo of a connection that the server's own process has opened in memory. Its user is root.
type Owner struct{}

// AuthType implements credentials.AuthInfo.
func (Owner) AuthType() string { return "owner" }

// IsOwner reports whether a call has arrived on the connection of an [Owner].
func IsOwner(ctx context.Context) bool {
	p, ok := peer.FromContext(ctx)
	if ok {
		_, ok = p.AuthInfo.(Owner)
	}
	return ok
}

// commonName returns the common name of the client's verified certificate, for use as a user name.
func (a *Authority) commonName(ctx context.Context) (string, bool) {
	if !a.cfg.ClientCertAuth || (a.cfg.IgnoresCertNames != nil && a.cfg.IgnoresCertNames()) {
		return "", false
	}
	p, ok := peer.FromContext(ctx)
	// As in etcd, ignore the certificate of a JSON call. That certificate may belong to a proxy.
	if !ok || len(metadata.ValueFromIncomingContext(ctx, JSONHeader)) > 0 {
		return "", false
	}
	info, ok := p.AuthInfo.(credentials.TLSInfo)
	if !ok {
		return "", false
	}
	for _, chain := range info.State.VerifiedChains {
		if len(chain) > 0 {
			return chain[0].Subject.CommonName, true
		}
	}
	return "", false
}
