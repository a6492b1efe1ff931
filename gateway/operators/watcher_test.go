package operators

import (
	"bytes"
	"context"
	"log/slog"
	"net/http"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"k8s.io/apimachinery/pkg/apis/meta/internalversion"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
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
			there := fakeGroups{"a": 1, "b": 1}
			manual := clock.NewManual(time.Unix(0, 0))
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

// A watch polls in its own goroutine. A panic there must end only the watch, and not the member.
func TestPanicInPollEndsWatch(t *testing.T) {
	ctx := request.WithRequestInfo(context.WithValue(t.Context(), originalRequestKey{}, &http.Request{}), &request.RequestInfo{})
	var log bytes.Buffer
	manual := clock.NewManual(time.Unix(0, 0))
	loads := 0
	s := &storage{
		collection: newCollection(100, func(context.Context) ([]object, error) {
			if loads++; loads > 1 {
				panic("a bug")
			}
			return nil, nil
		}),
		kind: kind{newObject: func() runtime.Object { return &v1alpha1.RaftGroup{} }}, clock: manual,
		gate: &gate{anonymous.NewAuthenticator(nil), authorizerfactory.NewAlwaysAllowAuthorizer()},
		log:  slog.New(slog.NewTextHandler(&log, nil)),
	}
	w, err := s.Watch(ctx, nil)
	require.NoError(t, err)
	defer w.Stop()
	manual.WaitForTimers(1)
	manual.Advance(watchInterval)

	e := <-w.ResultChan()
	require.Equal(t, watch.Error, e.Type)
	status := e.Object.(*metav1.Status)
	require.EqualValues(t, http.StatusInternalServerError, status.Code)
	require.NotContains(t, status.Message, "a bug")
	require.Contains(t, log.String(), "a bug")
	_, open := <-w.ResultChan()
	require.False(t, open)
}
