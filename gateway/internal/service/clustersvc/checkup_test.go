package clustersvc

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/pebbledash/pebbledash/gateway/internal/service/servicetest"
	"github.com/pebbledash/pebbledash/gateway/memberpb"
	"github.com/pebbledash/pebbledash/gateway/operators/checkup"
)

func TestCheckupFollowsRights(t *testing.T) {
	s := &CheckupServer{Base: servicetest.NewBase(t, servicetest.NewStore())}
	onCheckup := func() { servicetest.EnableAuth(t, s.Base, "/own/", "/own0") }
	s.Checkup = func(context.Context) (*checkup.Status, error) {
		onCheckup()
		return &checkup.Status{
			Quotas:   []checkup.Quota{{Kind: checkup.KindPlane, Name: "/own"}, {Kind: checkup.KindPlane, Name: "/foreign"}},
			Findings: []checkup.Finding{{Summary: "/foreign is full.", AdminOnly: true}},
		}, nil
	}
	_, err := s.Status(t.Context(), &memberpb.StatusRequest{})
	require.ErrorIs(t, err, rpctypes.ErrGRPCUserEmpty, "users were enabled during the call")
	onCheckup = func() {}

	_, err = s.Status(servicetest.As(t, "stranger"), &memberpb.StatusRequest{})
	require.ErrorIs(t, err, rpctypes.ErrGRPCPermissionDenied)
	resp, err := s.Status(servicetest.As(t, "alice"), &memberpb.StatusRequest{})
	require.NoError(t, err)
	require.Contains(t, string(resp.Json), "/own")
	require.NotContains(t, string(resp.Json), "/foreign")
	resp, err = s.Status(servicetest.As(t, "root"), &memberpb.StatusRequest{})
	require.NoError(t, err)
	require.Contains(t, string(resp.Json), "/foreign is full")
}
