package member

import (
	"context"
	"encoding/json"
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/testing/ports"
	"github.com/pebbledash/pebbledash/storage/peer"
)

// joinHandler answers join requests once gate is closed.
type joinHandler struct {
	peer.Handler // Only Call is used.
	members      []Info
	gate         <-chan struct{}
}

func (a joinHandler) Call(ctx context.Context, _ uint64, _ byte, _ []byte) ([]byte, error) {
	select {
	case <-a.gate:
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	return json.Marshal(joinResponse{Members: a.members})
}

// TestJoinPrefersCurrentMemberList checks that fetchMemberList prefers an answer that lists the joining member. A
// member that has just started may answer sooner, with an outdated list.
func TestJoinPrefersCurrentMemberList(t *testing.T) {
	serve := func(id uint64, gate <-chan struct{}, members ...Info) string {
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
	now, later := make(chan struct{}), make(chan struct{})
	close(now)
	old, added := Info{ID: 1, PeerURLs: []string{"http://old"}}, Info{ID: 3, PeerURLs: []string{"http://added"}}
	urls := []string{serve(1, now, old), serve(2, later, old, added)}
	time.AfterFunc(100*time.Millisecond, func() { close(later) })

	answer, err := fetchMemberList(t.Context(), Config{}, urls, currentMembers, added.PeerURLs)
	require.NoError(t, err)
	require.Equal(t, []Info{old, added}, answer.Members)

	answer, err = fetchMemberList(t.Context(), Config{}, urls[:1], currentMembers, added.PeerURLs)
	require.NoError(t, err)
	require.Equal(t, []Info{old}, answer.Members, "if no member knows the caller, any answer is accepted")
}
