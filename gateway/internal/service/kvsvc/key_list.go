package kvsvc

import (
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc/mem"

	"github.com/pebbledash/pebbledash/gateway/internal/grpccodec"
	"github.com/pebbledash/pebbledash/gateway/internal/memory"
	"github.com/pebbledash/pebbledash/gateway/internal/request"
	"github.com/pebbledash/pebbledash/gateway/internal/rpcerr"
	"github.com/pebbledash/pebbledash/gateway/internal/transport"
	"github.com/pebbledash/pebbledash/storage/evaluate"
)

// Measuring a list without values costs as much as reading it, and its encoding is short. So such a list is read once,
// encoded into memory, and sent when its length is known. If there is no room for that, it is measured like other lists.

const (
	// maxInMemoryKeyBytes replaces maxInMemoryBytes for a list without values. It is lower, because the work for each key
	// is wasted if the list turns out to be longer.
	maxInMemoryKeyBytes = 64 << 10
	// maxKeyListBytes limits the encoding of a list without values that is read only once.
	maxKeyListBytes = 64 << 20
)

// A keyList is the encoding of a list without values.
type keyList struct {
	claim *memory.Claim
	// part is the part that is being filled.
	part *grpccodec.ListPart
	// fullParts holds the earlier parts.
	fullParts mem.BufferSlice
	// heldBytes is the memory of fullParts.
	heldBytes int
	// keys and bytes are the sums of ListPart.Keys and ListPart.Bytes over fullParts.
	keys, bytes int64
	// IsShort is set if the memory for a part was refused.
	IsShort bool
}

func (k *keyList) add(kv *mvccpb.KeyValue) error { return k.part.Add(kv, k.nextPart) }

func (k *keyList) nextPart() error {
	k.heldBytes += cap(k.part.B)
	if k.IsShort = k.heldBytes > maxKeyListBytes || k.claim.Need(listStreamBytes+k.heldBytes) != nil; k.IsShort {
		return rpcerr.ErrAnswerTooLong
	}
	k.endPart()
	k.part.Grow(k.part.MaxBytes)
	return nil
}

func (k *keyList) endPart() {
	k.keys += k.part.Keys
	k.bytes += k.part.Bytes
	k.fullParts = append(k.fullParts, k.part.Take())
}

// drop empties the list.
func (k *keyList) drop() {
	k.part.Drop()
	k.fullParts.Free()
	*k = keyList{claim: k.claim, part: k.part}
}

// sendKeyList reads and sends a list without values. If it returns false, memory is short, and it has sent nothing.
func (l *longList) sendKeyList(r *pb.RangeRequest) (isDone bool, err error) {
	s := l.server
	k := keyList{claim: l.claim, part: &l.part}
	defer k.drop()
	op := request.ToRange(r)
	var res evaluate.Result
	err = s.guardRead(l.ctx, r.Serializable, rangeReadRule(r), func(checked evaluate.TableVersion) (err error) {
		k.drop() // The read is repeated if users or roles have changed.
		res, err = s.store.RangeStream(l.ctx, &op, r.Serializable, checked, &evaluate.Walk{Take: k.add})
		return err
	})
	if k.IsShort {
		k.drop()
		l.claim.Resize(listStreamBytes)
		return false, nil
	}
	if err != nil {
		return true, err
	}
	l.end = grpccodec.ListEnd{Header: s.Header(res.Revision), More: res.More, Count: res.Count}
	k.part.Grow(2 * grpccodec.MaxVarintFieldBytes)
	k.part.B = l.end.AppendSuffix(k.part.B)
	k.endPart()
	l.keys = k.keys
	l.bytes = k.bytes
	k.fullParts = slices.Insert(k.fullParts, 0, mem.Buffer(mem.SliceBuffer(grpccodec.AppendAnswerHeader(nil, l.end.Header))))
	size := k.fullParts.Len()
	s.cfg.Codec.Sent.Add(int64(size))
	// The claim covers all parts until they are sent, so they are queued without a wait.
	for l.out, err = transport.SendLong(l.ctx, size); err == nil && len(k.fullParts) > 0; k.fullParts = k.fullParts[1:] {
		err = l.out.Send(k.fullParts[0])
	}
	return true, err
}
