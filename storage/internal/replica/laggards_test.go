package replica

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
	var ls Laggards
	ask := func(to uint64) *Laggard {
		return ls.Begin(&raftpb.Message{To: &to, Term: proto.Uint64(3)})
	}
	first := ask(2)
	other := ask(3)
	require.True(t, ls.IsLast(first))
	ls.End(first, errors.New("the answer was lost"))
	require.True(t, ls.IsLast(first))
	second := ask(2)
	require.False(t, ls.IsLast(first))
	require.True(t, ls.IsLast(second))
	require.True(t, ls.IsLast(other))
}
