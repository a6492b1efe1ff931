package group

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// directTransport is a Transport that delivers messages between running replicas immediately and in order.
type directTransport struct{ to map[uint64]*Group }

// Send implements Transport.
func (t *directTransport) Send(_ mvcc.GroupID, ms []*raftpb.Message) {
	for _, m := range ms {
		if g := t.to[m.GetTo()]; g != nil {
			g.Step(proto.Clone(m).(*raftpb.Message))
		}
	}
}

// SendSnapshot implements Transport.
func (t *directTransport) SendSnapshot(mvcc.GroupID, *raftpb.Message) {
	panic("unexpected snapshot: no replica should lag")
}

// TestRunningReplicas runs three replicas with all their goroutines, and moves the leadership among them. In the end
// their states must be equal, and their published events must be intact.
//
// The clock does not advance, so nothing is retried.
func TestRunningReplicas(t *testing.T) {
	random := make([]byte, 1<<20)
	_, _ = rand.NewChaCha8([32]byte{4}).Read(random)
	value := func(i, n int) []byte {
		size := 1 << (n % 17)
		if n%2 == 0 {
			return bytes.Repeat([]byte{byte(i + n)}, size)
		}
		return random[(50*i+n)*997:][:size]
	}
	var values sync.Map // by revision
	all := map[uint64]*replica{}
	transport := &directTransport{to: map[uint64]*Group{}}
	for id := uint64(1); id <= 3; id++ {
		fs := engine.NewMem()
		r := makeReplica(t, fs, fs, id, []uint64{1, 2, 3}, transport)
		all[id] = r
	}
	for id, r := range all {
		transport.to[id] = r.Group
	}
	for _, r := range all {
		r.Start()
	}

	written := 0
	for _, leader := range []uint64{1, 3, 2} {
		r := all[leader]
		if written == 0 {
			r.inLoop(t, func() { require.NoError(t, r.rn.Campaign()) })
		} else {
			for _, other := range all {
				other.inLoop(t, func() { other.rn.TransferLeader(leader) })
			}
		}
		for r.line.Epoch() == 0 {
			runtime.Gosched()
		}
		require.Equal(t, leader, r.Status().Leader)
		require.False(t, r.IsSoleVoter())
		var acknowledged atomic.Int64
		var clients sync.WaitGroup
		for i := range 4 {
			clients.Go(func() {
				for n := range 50 {
					res := r.do(t, &evaluate.Put{Key: fmt.Append(nil, "k", i), Value: value(i, n)})
					values.Store(res.Revision, value(i, n))
					acknowledged.Store(max(acknowledged.Load(), res.Revision))
				}
			})
			clients.Go(func() {
				for range 50 {
					low := acknowledged.Load()
					got := r.line.Current()
					if err := r.confirm(); err != nil {
						t.Error(err)
					}
					if got < low {
						t.Errorf("a read at %d after %d was acknowledged", got, low)
					}
					// A follower cannot confirm an epoch.
					if err := all[leader%3+1].confirm(); !errors.Is(err, ErrNotSequencer) {
						t.Errorf("another replica confirms: %v", err)
					}
					if res := r.do(t, noopTxn("k0")); res.Revision < low {
						t.Errorf("an answer at %d after %d was acknowledged", res.Revision, low)
					}
				}
			})
		}
		clients.Wait()
		written += 200
		require.EqualValues(t, 1+written, r.store.Revision())
		for _, other := range all {
			// Wait for the events too, because the applier advances the applied index before it calls the observer.
			for other.AppliedIndex() < r.AppliedIndex() || other.observer.eventCount() < written {
				runtime.Gosched()
			}
		}
	}
	want := ""
	for id := uint64(1); id <= 3; id++ {
		hash, rev, _, err := all[id].store.HashKV(t.Context(), 0)
		require.NoError(t, err)
		got := fmt.Sprint(hash, rev)
		if id == 1 {
			want = got
		}
		require.Equal(t, want, got)
		require.Len(t, all[id].observer.events, written)
		for _, e := range all[id].observer.events {
			v, ok := values.Load(e.Kv.ModRevision)
			require.True(t, ok && bytes.Equal(v.([]byte), e.Kv.Value), "replica %d, revision %d", id, e.Kv.ModRevision)
		}
	}
	for _, r := range all {
		r.stop(t)
	}
}
