package operators

import (
	"context"
	"net/http"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"k8s.io/apimachinery/pkg/apis/meta/internalversion"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/apiserver/pkg/authentication/request/anonymous"
	"k8s.io/apiserver/pkg/authorization/authorizerfactory"
	"k8s.io/apiserver/pkg/endpoints/request"

	"github.com/pebbledash/pebbledash/gateway/operators/v1alpha1"
	"github.com/pebbledash/pebbledash/pkg/clock"
)

// A watch without a resource version starts with the current objects, unless sendInitialEvents is false.
func TestInitialEvents(t *testing.T) {
	ctx := request.WithRequestInfo(context.WithValue(t.Context(), originalRequestKey{}, &http.Request{}), &request.RequestInfo{})
	for _, version := range []string{"", "0"} {
		for send, want := range map[*bool]string{nil: "ADDED a", new(true): "ADDED a", new(false): "MODIFIED b"} {
			there, manual := fakeGroups{"a": 1, "b": 1}, clock.NewManual(time.Unix(0, 0))
			s := &storage{
				kind:       kind{newObject: func() runtime.Object { return &v1alpha1.RaftGroup{} }},
				collection: newCollection(100, there.load), clock: manual,
				gate: &gate{anonymous.NewAuthenticator(nil), authorizerfactory.NewAlwaysAllowAuthorizer()},
			}
			w, err := s.Watch(ctx, &internalversion.ListOptions{ResourceVersion: version, SendInitialEvents: send})
			require.NoError(t, err)
			there["b"] = 2
			manual.WaitForTimers(1)
			manual.Advance(watchInterval)
			require.Equal(t, []string{want}, names([]watch.Event{<-w.ResultChan()}), "version %q", version)
			w.Stop()
		}
	}
}
