package member

import (
	"context"
	"encoding/json"
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/ports"
	"github.com/pebbledash/pebbledash/storage/peer"
)

// asked is a peer handler for join requests. It answers only after its channel named may is closed.
type asked struct {
	peer.Handler // Only Call is used.
	members      []Info
	may          <-chan struct{}
}

func (a asked) Call(ctx context.Context, _ uint64, _ byte, _ []byte) ([]byte, error) {
	select {
	case <-a.may:
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	return json.Marshal(joinAnswer{Members: a.members})
}

// TestJoinPrefersInformedMember checks that askFirst skips the first answer if it comes from a member that has
// just started and does not know the joining member yet.
func TestJoinPrefersInformedMember(t *testing.T) {
	serve := func(id uint64, may <-chan struct{}, members ...Info) string {
		l, err := ports.Listen()
		require.NoError(t, err)
		p := peer.New(peer.Config{
			ClusterID: 1, MemberID: id, Handler: asked{members: members, may: may}, Listeners: []net.Listener{l},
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

	answer, err := askFirst(t.Context(), Config{}, urls, currentMembers, added.PeerURLs)
	require.NoError(t, err)
	require.Equal(t, []Info{old, added}, answer.Members)

	answer, err = askFirst(t.Context(), Config{}, urls[:1], currentMembers, added.PeerURLs)
	require.NoError(t, err)
	require.Equal(t, []Info{old}, answer.Members, "if no member knows the caller, any answer is accepted")
}
