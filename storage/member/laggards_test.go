package member

import (
	"errors"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"
)

// TestNewerSnapshotSupersedesOlder checks that a newer snapshot for a member supersedes the older one. The outcome of a
// superseded snapshot must not be reported to raft.
func TestNewerSnapshotSupersedesOlder(t *testing.T) {
	var ls laggards
	ask := func(to uint64) *laggard {
		return ls.begin(&raftpb.Message{To: &to, Term: proto.Uint64(3)})
	}
	first, other := ask(2), ask(3)
	require.True(t, ls.isLast(first))
	ls.end(first, errors.New("the answer was lost"))
	require.True(t, ls.isLast(first))
	second := ask(2)
	require.False(t, ls.isLast(first))
	require.True(t, ls.isLast(second))
	require.True(t, ls.isLast(other))
}
