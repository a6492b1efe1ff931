package searchsvc

import (
	"context"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/gateway/internal/service/servicetest"
	"github.com/pebbledash/pebbledash/gateway/objects/search"
	"github.com/pebbledash/pebbledash/gateway/searchpb"
	"github.com/pebbledash/pebbledash/storage/auth"
	"github.com/pebbledash/pebbledash/storage/route"
)

// newServer returns a server with the control planes /a and /b. Its searches call onSearch.
func newServer(t *testing.T, onSearch func(r *searchpb.FindRequest, visible func([]byte) (bool, error))) *Server {
	t.Helper()
	planes := route.NewPlanes("/*")
	planes.Observe([]byte("/a/pods/shop/web"))
	planes.Observe([]byte("/b/pods/shop/web"))
	base := servicetest.NewBase(t, servicetest.NewStore())
	return &Server{
		Base:   base,
		Turns:  NewQueue(base, nil, nil),
		Planes: planes,
		Search: func(_ context.Context, r *searchpb.FindRequest, visible func([]byte) (bool, error)) (*searchpb.FindResponse, error) {
			onSearch(r, visible)
			return &searchpb.FindResponse{}, nil
		},
	}
}

// Any known user may search, but only the keys that the user may read. These keys also choose the control plane.
func TestSearchIsLimitedToReadableKeys(t *testing.T) {
	searches := 0
	s := newServer(t, func(r *searchpb.FindRequest, visible func([]byte) (bool, error)) {
		searches++
		require.Equal(t, "/a", r.EtcdPrefix)
		for key, want := range map[string]bool{"/a/pods/shop/web": true, "/b/pods/shop/web": false} {
			got, err := visible([]byte(key))
			require.NoError(t, err)
			require.Equal(t, want, got, key)
		}
	})
	servicetest.EnableAuth(t, s.Base, "/a/", "/a0")
	for user, want := range map[string]codes.Code{
		"alice":    codes.OK,
		"stranger": codes.PermissionDenied,
		auth.Root:  codes.InvalidArgument, // root must choose one of the two control planes.
	} {
		_, err := s.Find(servicetest.As(t, user), &searchpb.FindRequest{})
		require.Equal(t, want, status.Code(err), "%s: %v", user, err)
	}
	require.Equal(t, 1, searches)
}

// A lagging member learns during an anonymous search that the cluster has users.
func TestSearchThatPredatesUsersIsRefused(t *testing.T) {
	var s *Server
	s = newServer(t, func(*searchpb.FindRequest, func([]byte) (bool, error)) {
		servicetest.EnableAuth(t, s.Base, "/a/", "/a0")
	})
	_, err := s.Find(t.Context(), &searchpb.FindRequest{EtcdPrefix: "/a"})
	require.ErrorIs(t, err, rpctypes.ErrGRPCPermissionDenied)
}

func TestCorruptMemberRefusesSearch(t *testing.T) {
	s := newServer(t, func(*searchpb.FindRequest, func([]byte) (bool, error)) { t.Error("the search has run") })
	servicetest.SetCorruptAlarm(s.Base)
	_, err := s.Find(t.Context(), &searchpb.FindRequest{EtcdPrefix: "/a"})
	require.ErrorIs(t, err, rpctypes.ErrGRPCCorrupt)
}

func TestSearchesWaitForLeaderWithoutTurn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newServer(t, func(*searchpb.FindRequest, func([]byte) (bool, error)) {})
		elected := make(chan struct{})
		s.Turns = NewQueue(s.Base, func(context.Context) (int64, error) {
			<-elected
			return 1, nil
		}, nil)
		ended := make(chan error, search.Slots())
		for range search.Slots() {
			go func() {
				_, err := s.Find(t.Context(), &searchpb.FindRequest{EtcdPrefix: "/a"})
				ended <- err
			}()
		}
		synctest.Wait()
		_, err := s.Find(t.Context(), &searchpb.FindRequest{EtcdPrefix: "/a", Serializable: true})
		require.NoError(t, err)
		require.Empty(t, ended)
		close(elected)
		for range search.Slots() {
			require.NoError(t, <-ended)
		}
	})
}

func TestWaitingSearchesClaimNoMemory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const numSearches = 300
		goOn := make(chan struct{})
		s := newServer(t, func(*searchpb.FindRequest, func([]byte) (bool, error)) { <-goOn })
		claims := make(chan struct{}, numSearches)
		s.Reserve = func(context.Context, int) (func(), error) {
			claims <- struct{}{}
			return func() {}, nil
		}
		s.Turns = NewQueue(s.Base, nil, nil)
		ended := make(chan error)
		for range numSearches {
			go func() {
				_, err := s.Find(t.Context(), &searchpb.FindRequest{EtcdPrefix: "/a"})
				ended <- err
			}()
		}
		synctest.Wait()
		require.Len(t, claims, search.Slots())
		close(goOn)
		for range numSearches {
			require.NoError(t, <-ended)
		}
	})
}
