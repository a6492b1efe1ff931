package peerapi

import (
	"context"
	"encoding/json"
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/testing/ports"
	"github.com/pebbledash/pebbledash/storage/internal/identity"
	"github.com/pebbledash/pebbledash/storage/peer"
)

// joinHandler answers join requests once gate is closed.
type joinHandler struct {
	peer.Handler // Only Call is used.
	members      []identity.Info
	gate         <-chan struct{}
}

func (a joinHandler) Call(ctx context.Context, _ uint64, _ byte, _ []byte) ([]byte, error) {
	select {
	case <-a.gate:
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	return json.Marshal(identity.Cluster{Members: a.members})
}

// TestJoinPrefersCurrentMemberList checks that Describe prefers an answer that lists the joining member. A
// member that has just started may answer sooner, with an outdated list.
func TestJoinPrefersCurrentMemberList(t *testing.T) {
	serve := func(id uint64, gate <-chan struct{}, members ...identity.Info) string {
		l, err := ports.Listen()
		require.NoError(t, err)
		p := peer.New(peer.Config{
			ClusterID: 1, MemberID: id, Handler: joinHandler{members: members, gate: gate}, Listeners: []net.Listener{l},
		})
		served := make(chan error, 1)
		go func() { served <- p.Serve() }()
		t.Cleanup(func() {
			p.Close()
			require.NoError(t, <-served)
		})
		return "http://" + l.Addr().String()
	}
	now := make(chan struct{})
	later := make(chan struct{})
	close(now)
	old := identity.Info{ID: 1, PeerURLs: []string{"http://old"}}
	added := identity.Info{ID: 3, PeerURLs: []string{"http://added"}}
	urls := []string{serve(1, now, old), serve(2, later, old, added)}
	time.AfterFunc(100*time.Millisecond, func() { close(later) })

	answer, err := Client{}.Describe(t.Context(), urls, added.PeerURLs)
	require.NoError(t, err)
	require.Equal(t, []identity.Info{old, added}, answer.Members)

	answer, err = Client{}.Describe(t.Context(), urls[:1], added.PeerURLs)
	require.NoError(t, err)
	require.Equal(t, []identity.Info{old}, answer.Members, "if no member knows the caller, any answer is accepted")
}

func TestQuestion(t *testing.T) {
	want := Question{IsJoining: true, Formats: 7}
	require.Equal(t, []byte{1, 7, 1}, want.Encode())
	for _, b := range [][]byte{{1, 7, 1}, {1, 7, 0}} { // v0.4.0 sends both.
		got, err := DecodeQuestion(b)
		require.NoError(t, err)
		require.Equal(t, want, got)
	}
	for _, b := range [][]byte{nil, {1}, {1, 7}} {
		_, err := DecodeQuestion(b)
		require.ErrorIs(t, err, peer.ErrOldRelease)
	}
}

func FuzzQuestion(f *testing.F) {
	f.Add(Question{IsJoining: true, Formats: 300}.Encode())
	f.Fuzz(func(t *testing.T, b []byte) {
		if want, err := DecodeQuestion(b); err == nil {
			got, err := DecodeQuestion(want.Encode())
			require.NoError(t, err)
			require.Equal(t, want, got)
		}
	})
}
