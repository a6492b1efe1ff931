package locksvc

import (
	"context"
	"sync"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/proto"

	"github.com/pebbledash/pebbledash/gateway/electionpb"
	"github.com/pebbledash/pebbledash/gateway/internal/grpccodec"
	"github.com/pebbledash/pebbledash/gateway/internal/memory"
	"github.com/pebbledash/pebbledash/gateway/internal/service"
	"github.com/pebbledash/pebbledash/gateway/internal/transport"
)

// All observers of an election are sent the same values. With a copy for each, those that do not read would hold all the
// memory, and the others would wait in line behind them. So they share one copy of a long value, and one claim.

// A valueID names a version of a key.
type valueID struct {
	key      string
	revision int64
}

// A value is a long key and value on their way to one or more observers.
type value struct {
	// encoded is a LeaderResponse without its header. It does not change.
	encoded []byte
	claim   memory.Claim
	// numHolders is guarded by values.mu.
	numHolders int
}

// values holds the values that are shared. The zero value is ready to use.
type values struct {
	// mu guards byID. The budget's lock is taken under it.
	mu   sync.Mutex
	byID map[valueID]*value
}

// holdValue returns kv as a value for the observer of ctx. The caller must call release afterwards.
//
// REQUIRES: a claim has waited for the memory of kv, and ends soon.
func (s *ElectionServer) holdValue(ctx context.Context, kv *mvccpb.KeyValue) (v *value, release func()) {
	if !transport.CanSendLong(ctx) {
		// A compressor and the JSON API make copies of their own.
		v = s.newValue(kv, service.CopiesOf(ctx, nil))
		return v, v.claim.Close
	}
	id := valueID{string(kv.Key), kv.ModRevision}
	vs := &s.values
	vs.mu.Lock()
	defer vs.mu.Unlock()
	if v = vs.byID[id]; v == nil {
		v = s.newValue(kv, 1)
		if vs.byID == nil {
			vs.byID = map[valueID]*value{}
		}
		vs.byID[id] = v
	}
	v.numHolders++
	return v, func() {
		vs.mu.Lock()
		defer vs.mu.Unlock()
		if v.numHolders--; v.numHolders == 0 {
			delete(vs.byID, id)
			v.claim.Close()
		}
	}
}

func (s *ElectionServer) newValue(kv *mvccpb.KeyValue, copies int) *value {
	v := new(value)
	v.encoded, _ = proto.Marshal(&electionpb.LeaderResponse{Kv: kv}) // Only strings could be invalid.
	// Thousands of observers might leave a value unread, so it must not be free.
	bytes := max(len(v.encoded), memory.FreeBytes+1)
	// The claim is small, so that the reads and watches of further values wait for it.
	v.claim.Open(s.Memory, copies, bytes)
	v.claim.SetFlow(s.Claims.FlowOf(kv.Key))
	v.claim.Force(bytes)
	return v
}

// message returns the value with a header.
func (v *value) message(h *pb.ResponseHeader) grpccodec.Encoded {
	header, _ := proto.Marshal(&electionpb.LeaderResponse{Header: h}) // As above.
	return grpccodec.Encoded{mem.SliceBuffer(header), mem.SliceBuffer(v.encoded)}
}
