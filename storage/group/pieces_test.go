package group

import (
	"math/rand/v2"
	"runtime"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// measuringTransport is a Transport that records the size of the longest message. The embedded Transport
// delivers the messages.
type measuringTransport struct {
	directTransport
	longest atomic.Int64
}

// Send implements Transport.
func (t *measuringTransport) Send(g mvcc.GroupID, ms []*raftpb.Message) {
	for _, m := range ms {
		t.longest.Store(max(t.longest.Load(), int64(proto.Size(m))))
	}
	t.directTransport.Send(g, ms)
}

// startThree starts three replicas, and makes the first one the leader.
func startThree(t *testing.T, transport *measuringTransport, pieceBytes int) []*replica {
	t.Helper()
	transport.to = map[uint64]*Group{}
	var all []*replica
	for id := uint64(1); id <= 3; id++ {
		fs := engine.NewMem()
		r := makeReplica(t, fs, fs, id, []uint64{1, 2, 3}, transport)
		r.cfg.PieceBytes = pieceBytes
		r.store.SetLongBytes(4 * pieceBytes)
		transport.to[id] = r.Group
		all = append(all, r)
	}
	for _, r := range all {
		r.Start()
	}
	all[0].inLoop(t, func() { require.NoError(t, all[0].rn.Campaign()) })
	<-all[0].Ready()
	return all
}

// TestPieces deletes many keys in one request. Messages stay short, and every replica applies the
// deletion at one revision.
func TestPieces(t *testing.T) {
	const (
		pieceBytes = 64 << 10
		keys       = 2000
		keyBytes   = 2000
	)
	rng := rand.NewChaCha8([32]byte{})
	transport := &measuringTransport{}
	all := startThree(t, transport, pieceBytes)
	r := all[0]
	for range keys / 50 {
		txn := &evaluate.Txn{}
		for range 50 {
			key := make([]byte, keyBytes)
			_, _ = rng.Read(key) // Read never fails. Random keys do not compress.
			key[0] = 'k'
			txn.Success = append(txn.Success, &evaluate.Put{Key: key})
		}
		r.do(t, txn)
	}
	before := r.store.Revision()
	transport.longest.Store(0)
	index := r.AppliedIndex()
	res := r.do(t, &evaluate.DeleteRange{Key: []byte("k"), End: []byte("l")})
	require.EqualValues(t, keys, res.Deleted)
	require.Equal(t, before+1, res.Revision)
	require.Less(t, transport.longest.Load(), int64(maxMessageBytes+2*pieceBytes))
	require.GreaterOrEqual(t, r.AppliedIndex(), index+keys*keyBytes/pieceBytes, "the entry was logged in pieces")
	require.Equal(t, before+2, r.do(t, put("after", 1)).Revision)
	for _, other := range all {
		for other.AppliedIndex() < r.AppliedIndex() {
			runtime.Gosched()
		}
		require.Equal(t, []string{"after"}, keysOf(t, other.store))
		require.Empty(t, other.store.Staged())
	}
	for _, r := range all {
		r.stop(t)
	}
}

func keysOf(t *testing.T, s *mvcc.Store) (keys []string) {
	t.Helper()
	sc, err := s.Scan(t.Context(), mvcc.SpanOf([]byte{0}, []byte{0}), s.Revision())
	require.NoError(t, err)
	defer func() { require.NoError(t, sc.Close()) }()
	for sc.Next() {
		keys = append(keys, string(sc.Key()))
	}
	require.NoError(t, sc.Err())
	return keys
}

// TestYieldToRaft checks that a leader exchanges raft messages while its loop is busy.
func TestYieldToRaft(t *testing.T) {
	transport := &measuringTransport{}
	all := startThree(t, transport, defaultPieceBytes)
	r := all[0]
	r.do(t, put("k", 1))
	var confirmed atomic.Bool
	r.inLoop(t, func() {
		r.ConfirmLeadership(func(err error) { confirmed.Store(err == nil) })
		for !confirmed.Load() {
			r.yieldToRaft()
		}
	})
	require.True(t, confirmed.Load())
	for _, r := range all {
		r.stop(t)
	}
}
