package operators

import (
	"context"
	"encoding/json"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apiserver/pkg/authentication/request/union"
	"k8s.io/apiserver/pkg/endpoints/handlers/responsewriters"

	"github.com/pebbledash/pebbledash/gateway"
	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/route"
)

// A member that cannot check a password must not call it wrong.
func TestFailedLogin(t *testing.T) {
	var failure error
	var logins int
	s, err := New(Config{
		Verify: func(*http.Request) error { return nil },
		Caller: func(*http.Request) (gateway.Caller, error) {
			logins++
			return gateway.Caller{}, failure
		},
		Planes: route.NewPlanes("/registry"), Logger: slog.New(slog.DiscardHandler), Clock: clock.Real{},
	})
	require.NoError(t, err)
	defer s.Stop(t.Context())
	r := httptest.NewRequest(http.MethodGet, "/apis", http.NoBody)
	r.SetBasicAuth("ann", "password")
	ask := func() *httptest.ResponseRecorder {
		w := httptest.NewRecorder()
		s.API().ServeHTTP(w, r.Clone(t.Context()))
		return w
	}
	require.Equal(t, http.StatusOK, ask().Code)

	for cause, want := range map[error]int{
		rpctypes.ErrGRPCAuthFailed:             http.StatusUnauthorized,
		rpctypes.ErrGRPCUserNotFound:           http.StatusUnauthorized,
		rpctypes.ErrGRPCNoLeader:               http.StatusServiceUnavailable,
		rpctypes.ErrGRPCTimeout:                http.StatusServiceUnavailable,
		rpctypes.ErrGRPCRequestTooManyRequests: http.StatusServiceUnavailable,
		rpctypes.ErrGRPCNotSupportedForLearner: http.StatusServiceUnavailable,
	} {
		failure = cause
		logins = 0
		w := ask()
		require.Equal(t, want, w.Code, "%v", cause)
		require.Equal(t, 1, logins, "a failed login must not be repeated")
		var answer metav1.Status
		require.NoError(t, json.Unmarshal(w.Body.Bytes(), &answer))
		require.Equal(t, "Status", answer.Kind)
		require.NotContains(t, answer.Message, rpctypes.ErrorDesc(cause))

		// A running watch ends with the same status. With a kubeconfig, a union wraps the errors.
		g := gate{authenticator: union.New(s.direct, s.direct)}
		_, err := g.recheck(context.WithValue(t.Context(), originalRequestKey{}, r))
		require.EqualValues(t, want, responsewriters.ErrorToAPIStatus(err).Code, "%v", cause)
	}
}
