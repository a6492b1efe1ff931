package kvsvc

import (
	"context"
	"errors"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/pebbledash/pebbledash/gateway/internal/call"
	"github.com/pebbledash/pebbledash/gateway/internal/grpccodec"
	"github.com/pebbledash/pebbledash/gateway/internal/memory"
	"github.com/pebbledash/pebbledash/gateway/internal/pbencode"
	"github.com/pebbledash/pebbledash/gateway/internal/request"
	"github.com/pebbledash/pebbledash/gateway/internal/rpcerr"
	"github.com/pebbledash/pebbledash/gateway/internal/stall"
	"github.com/pebbledash/pebbledash/gateway/internal/transport"
	"github.com/pebbledash/pebbledash/storage/evaluate"
)

// The answer to a Range is one message, and may be as large as the store. With gateway/internal/transport, a long answer is sent
// while it is still being read, so it needs only a few buffers.
//
// A gRPC message begins with its length, so the store first measures the range. The measured size might be a few bytes
// too high for each key, and the server pads the message to match.

// maxInMemoryBytes limits the total size of the keys and values in an answer that is built in memory. The limit applies
// only if the answer can be sent in parts instead (see [mayBeLong]).
const maxInMemoryBytes = 256 << 10

// grpcDefaultLimit is the default message size limit of gRPC clients. etcd's clients accept 2 GiB.
const grpcDefaultLimit = 4 << 20

// errPaddingExceedsLimit means that a list must be built in memory instead of being sent in parts. A list that is sent
// in parts is padded to its estimated size, and the padding could push this list over grpcDefaultLimit.
var errPaddingExceedsLimit = errors.New("kvsvc: the padded range response would exceed " +
	"gRPC's default message size limit")

// mayBeLong reports whether the answer to r can be sent as a longList.
func mayBeLong(r *pb.RangeRequest) bool {
	return len(r.RangeEnd) > 0 && !r.CountOnly && request.CheckRange(r) == nil && r.SortTarget != pb.RangeRequest_VALUE
}

// isPlain reports whether r asks for all keys with their values, in the order of the keys.
func isPlain(r *pb.RangeRequest) bool { return !r.KeysOnly && isInKeyOrder(r) }

// isInKeyOrder reports whether r has no filter, and asks for the order in which the keys are stored.
func isInKeyOrder(r *pb.RangeRequest) bool {
	return request.CheckRangeStream(r) == nil && r.SortTarget == pb.RangeRequest_KEY
}

// inMemoryLimit returns the size up to which the answer to r is built in memory. A list that is sorted or filtered
// is costly to measure.
func inMemoryLimit(r *pb.RangeRequest) int {
	switch {
	case isPlain(r):
		return maxInMemoryBytes
	case isInKeyOrder(r):
		return maxInMemoryKeyBytes
	}
	return 2 * grpcDefaultLimit
}

// longList is a Range response that is sent while it is still being read from the store.
type longList struct {
	server *Server
	ctx    context.Context //nolint:containedctx // It is the call's context.
	cpu    *cpuSlot
	guard  stall.Guard
	claim  *memory.Claim
	part   grpccodec.ListPart
	out    *transport.LongMessage
	// bytesLeft is exactly how many bytes of key-value pairs and padding must still be sent.
	bytesLeft int64
	// keysLeft counts the keys that have not been read yet.
	keysLeft int64
	end      grpccodec.ListEnd
	// waitTime is the time spent waiting for the client.
	waitTime time.Duration
	// keys and bytes are the numbers of keys and bytes sent so far.
	keys, bytes int64
}

// sendLongList reads the range r from the store, and sends it to the client in parts.
func (s *Server) sendLongList(ctx context.Context, r *pb.RangeRequest, cpu *cpuSlot) (*longList, error) {
	l := &longList{
		server: s, ctx: ctx, cpu: cpu, claim: &call.ClaimOf(ctx).Claim,
		part: grpccodec.ListPart{Pool: &s.cfg.Codec.Buffers, MaxBytes: DefaultChunkBytes},
	}
	l.guard = s.cfg.Stalls.NewGuard(stall.Limits{
		Method: pb.KV_Range_FullMethodName, Budget: stall.DefaultBudget, IsMemoryWanted: s.cfg.Memory.HasSmallWaiters, Claim: l.claim,
	})
	defer l.part.Drop()
	if r.KeysOnly && isInKeyOrder(r) {
		if isDone, err := l.sendKeyList(r); isDone {
			return l, err
		}
	}
	op := request.ToRange(r)
	err := s.guardRead(ctx, r.Serializable, rangeReadRule(r), func(checked evaluate.TableVersion) error {
		_, err := s.store.RangeStream(ctx, &op, r.Serializable, checked, &evaluate.Walk{Begin: l.begin, Take: l.add})
		return err
	})
	switch {
	case err == nil:
		err = l.finish()
	case l.out != nil && status.Code(err) == codes.Unknown:
		// The store failed after the answer had begun. Return Unavailable so that the client retries,
		// perhaps at another member.
		err = status.Error(codes.Unavailable, err.Error())
	}
	return l, err
}

// begin starts the answer by sending its total length to the client.
func (l *longList) begin(e evaluate.Extent) (err error) {
	l.end = grpccodec.ListEnd{Header: l.server.Header(e.Revision), More: e.HasMore(), Count: e.Count}
	l.part.Grow(grpccodec.FirstPartBytes)
	l.part.B = grpccodec.AppendAnswerHeader(l.part.B, l.end.Header)
	l.bytesLeft = e.Bytes + minPadding
	l.keysLeft = e.Keys
	size := len(l.part.B) + int(l.bytesLeft) + len(l.appendSuffix(nil))
	if size > grpcDefaultLimit && int64(size)-minPadding-e.Keys*evaluate.MaxOverestimatePerKey <= grpcDefaultLimit {
		return rpcerr.StreamError{Err: errPaddingExceedsLimit}
	}
	call.ClaimOf(l.ctx).Trim()
	l.server.cfg.Codec.Sent.Add(int64(size))
	l.out, err = transport.SendLong(l.ctx, size)
	return err
}

func (l *longList) add(kv *mvccpb.KeyValue) error {
	l.bytesLeft -= int64(pbencode.SizeField(pbencode.SizeKV(kv)))
	l.keysLeft--
	return l.part.Add(kv, l.send)
}

// send sends the buffered part of the list. It first waits until nearly all earlier parts have been sent.
func (l *longList) send() error {
	l.keys += l.part.Keys
	l.bytes += l.part.Bytes
	b := l.part.Take()
	if b == nil {
		return nil
	}
	l.claim.Force(partsInMemory * b.Len())
	l.claim.Sent(b.Len())
	if !l.out.Ready() {
		l.cpu.release()
		began := l.server.Clock.Now()
		err := l.guard.WaitReady(l.out)
		l.waitTime += l.server.Clock.Since(began)
		if err == nil {
			err = l.cpu.acquire(l.ctx)
		}
		if err != nil {
			b.Free()
			return err
		}
	}
	return l.out.Send(b)
}

// errListChanged means that a list does not have the size that the store measured beforehand.
var errListChanged = status.Error(codes.Internal, "pebbledash: the size of a list changed while it was being sent")

// finish pads the message to its announced length, and sends the final fields. It fails if keys are missing, so that a
// truncated list never looks complete.
func (l *longList) finish() error {
	if l.bytesLeft < minPadding || l.keysLeft != 0 {
		return errListChanged
	}
	for l.bytesLeft > 0 {
		n := min(l.bytesLeft, maxPaddingPartBytes)
		if l.bytesLeft-n == 1 {
			n--
		}
		if len(l.part.B)+int(n) > l.part.MaxBytes {
			if err := l.send(); err != nil {
				return err
			}
		}
		l.part.Grow(int(n))
		l.part.B = appendPadding(l.part.B, int(n))
		l.bytesLeft -= n
	}
	l.part.Grow(2 * grpccodec.MaxVarintFieldBytes)
	l.part.B = l.appendSuffix(l.part.B)
	return l.send()
}

// appendSuffix appends the last fields of the RangeResponse: More and Count.
func (l *longList) appendSuffix(b []byte) []byte {
	if l.end.Count == 0 {
		// Protobuf normally omits a zero field, but this Count must be written. The padding before it consists of dummy
		// Count fields, and the real Count has to come last to override them.
		return append(b, grpccodec.RangeCount, 0)
	}
	return l.end.AppendSuffix(b)
}

const (
	// minPadding is the minimum size of padding (see [appendPadding]): one field with a one-byte value.
	minPadding = 2
	// maxPaddingPartBytes bounds the bytes that one call of [appendPadding] appends.
	maxPaddingPartBytes = 16 << 10
)

// appendPadding appends n bytes of padding in the form of extra Count fields. A protobuf decoder keeps only the last
// Count.
// REQUIRES: the caller appends the real Count field afterwards, and n is at least minPadding.
func appendPadding(b []byte, n int) []byte {
	for n > 0 {
		fieldBytes := min(n, grpccodec.MaxVarintFieldBytes)
		if n-fieldBytes == 1 {
			fieldBytes--
		}
		// Append one Count field of length fieldBytes. The tag takes one byte, and the varint takes the rest.
		b = protowire.AppendVarint(append(b, grpccodec.RangeCount), 1<<(7*(fieldBytes-2)))
		n -= fieldBytes
	}
	return b
}
