package clustersvc

import (
	"context"
	"encoding/json"
	"errors"

	"github.com/pebbledash/pebbledash/gateway/internal/rpcerr"
	"github.com/pebbledash/pebbledash/gateway/internal/service"
	"github.com/pebbledash/pebbledash/gateway/internal/users"
	"github.com/pebbledash/pebbledash/gateway/memberpb"
	"github.com/pebbledash/pebbledash/gateway/operators/checkup"
	"github.com/pebbledash/pebbledash/storage/auth"
)

// CheckupServer serves the Checkup service.
type CheckupServer struct {
	*service.Base
	memberpb.UnsafeCheckupServer
	// Checkup is [checkup.Monitor.Status], or nil.
	Checkup func(ctx context.Context) (*checkup.Status, error)
}

// Status returns this member's view of the cluster.
func (s *CheckupServer) Status(ctx context.Context, _ *memberpb.StatusRequest) (*memberpb.StatusResponse, error) {
	if _, err := checkViewer(ctx, s.Users.Check); err != nil {
		return nil, err
	}
	if s.Checkup == nil {
		return nil, rpcerr.Unimplemented("this server has no checkup")
	}
	st, err := s.Checkup(ctx)
	if err != nil {
		return nil, rpcerr.ToGRPC(err)
	}
	// The caller may have lost a right while the members were asked.
	by, err := checkViewer(ctx, s.Users.CheckSerializable)
	if err != nil {
		return nil, err
	}
	if users.Admin(by) != nil {
		st.Restrict(by.ControlPlanes)
	}
	text, err := json.Marshal(st)
	if err != nil {
		return nil, rpcerr.ToGRPC(err)
	}
	return &memberpb.StatusResponse{Json: text}, nil
}

// checkViewer admits the same callers as the console. It also admits the administrators of a mirror whose users are out of
// date, because they must learn of that.
func checkViewer(ctx context.Context, check func(context.Context, users.Rule) (users.Caller, error)) (users.Caller, error) {
	by, err := check(ctx, knownUser)
	if errors.Is(err, auth.ErrOutdated) {
		if admin, err := check(users.DespiteOutdated(ctx), users.Admin); err == nil {
			return admin, nil
		}
	}
	return by, rpcerr.ToGRPC(err)
}

// knownUser is like [users.Authenticated], but refuses a certificate that names no user.
func knownUser(by users.Caller) error {
	if err := users.Authenticated(by); err != nil || !by.State.Enabled() {
		return err
	}
	if _, err := by.State.User(by.User()); err != nil {
		return auth.ErrPermissionDenied
	}
	return nil
}
