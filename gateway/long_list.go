package gateway

import (
	"context"
	"errors"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/pebbledash/pebbledash/gateway/pbencode"
	"github.com/pebbledash/pebbledash/gateway/transport"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/member"
)

// The answer to a Range is one message, and may be as large as the store. With gateway/transport, an answer
// larger than maxAtOnce is sent while it is being read. It then needs only a few buffers, and the client
// receives the first keys while the server still reads the last.
//
// A message begins with its length, so the store first walks over the keys without reading their values. The
// resulting length is a few bytes too high for each key. The difference is filled with extra Count fields. They
// are harmless, because protobuf keeps only the last value of a field.

// maxAtOnce bounds the bytes of keys and values in an answer that is built in memory.
const maxAtOnce = 256 << 10

// usualLimit is the default message size limit of gRPC clients. etcd's clients accept 2 GiB.
const usualLimit = 4 << 20

// errPadded means that a list fits into usualLimit without its padding, but not with it. Such a list is
// built in memory.
var errPadded = errors.New("gateway: the padded list exceeds the default message size limit of gRPC clients")

// mayBeLong reports whether the answer to r may be sent while it is still being read. Sorted and filtered
// ranges do not qualify, because they need all keys first. Ranges without values are never treated as long.
func mayBeLong(r *pb.RangeRequest) bool {
	return len(r.RangeEnd) > 0 && !r.CountOnly && !r.KeysOnly && checkRangeStream(r) == nil && r.SortTarget == pb.RangeRequest_KEY
}

// longList is an answer to a Range that is sent while it is still being read from the store.
type longList struct {
	server *Server
	ctx    context.Context //nolint:containedctx // It is the call's context.
	share  *cpuShare
	guard  stallGuard
	part   listPart
	out    *transport.Long
	// left is how many bytes of the announced length are still available for keys and padding. missing counts
	// the keys that have not been read yet.
	left, missing int64
	end           listEnd
	// waited is the time spent waiting for the client. keys and bytes count what was sent.
	waited      time.Duration
	keys, bytes int64
	// padded is set when begin returns errPadded.
	padded bool
}

// sendLong reads the range r from the store, and sends it to the client in parts.
func (s *Server) sendLong(ctx context.Context, r *pb.RangeRequest, share *cpuShare) (*longList, error) {
	by, err := s.users.Identify(ctx)
	if err != nil {
		return nil, toGRPC(err)
	}
	l := &longList{
		server: s, ctx: ctx, share: share, guard: s.stallGuard(pb.KV_Range_FullMethodName),
		part: listPart{pool: &s.codec.buffers, most: streamChunkBytes},
	}
	defer l.part.drop()
	op := toRange(r)
	err = toGRPC(s.users.Read(ctx, by, r.Serializable, mayList(r), func(checked member.TableVersion) error {
		_, err := s.store.RangeStream(ctx, &op, r.Serializable, checked, &evaluate.Walk{Begin: l.begin, Take: l.take})
		return err
	}))
	switch {
	case l.padded:
		err = errPadded
	case err == nil:
		err = l.finish()
	case l.out != nil && status.Code(err) == codes.Unknown:
		// The store failed after the answer had begun. Return Unavailable so that the client retries,
		// perhaps at another member.
		err = status.Error(codes.Unavailable, err.Error())
	}
	return l, err
}

// begin announces the length of the answer.
func (l *longList) begin(e evaluate.Extent) (err error) {
	l.end = listEnd{l.server.header(e.Revision), e.Count > e.Keys, e.Count}
	l.part.grow(firstPart)
	l.part.b = l.end.before(l.part.b)
	l.left, l.missing = e.Bytes+minPadding, e.Keys
	size := len(l.part.b) + int(l.left) + len(l.behind(nil))
	if l.padded = size > usualLimit && int64(size)-minPadding-e.Keys*evaluate.MaxExcess <= usualLimit; l.padded {
		return errPadded
	}
	l.server.codec.sent.Add(int64(size))
	l.out, err = transport.SendLong(l.ctx, size)
	return err
}

func (l *longList) take(kv *mvccpb.KeyValue) error {
	l.left -= int64(pbencode.SizeField(pbencode.SizeKV(kv)))
	l.missing--
	if l.part.add(kv) {
		return nil
	}
	if err := l.send(); err != nil {
		return err
	}
	l.part.add(kv)
	return nil
}

// send sends the current part, once the client has taken the previous one.
func (l *longList) send() error {
	l.keys, l.bytes = l.keys+l.part.keys, l.bytes+l.part.bytes
	b := l.part.take()
	if b == nil {
		return nil
	}
	if !l.out.Ready() {
		l.share.rest()
		began := l.server.clock.Now()
		err := l.guard.wait(l.out.Wait)
		l.waited += l.server.clock.Since(began)
		if err == nil {
			err = l.share.compute(l.ctx)
		}
		if err != nil {
			b.Free()
			return err
		}
	}
	return l.out.Send(b)
}

// errMeasured means that the keys read for a list do not match the size that the store measured beforehand.
var errMeasured = status.Error(codes.Internal, "pebbledash: the size of a list changed while it was being sent")

// finish sends the padding and the final fields. It fails if keys are missing, so that no client mistakes a
// part for the whole list.
func (l *longList) finish() error {
	if l.left < minPadding || l.missing != 0 {
		return errMeasured
	}
	for l.left > 0 {
		n := min(l.left, paddingPart)
		if l.left-n == 1 {
			n--
		}
		if len(l.part.b)+int(n) > l.part.most {
			if err := l.send(); err != nil {
				return err
			}
		}
		l.part.grow(int(n))
		l.part.b = appendPadding(l.part.b, int(n))
		l.left -= n
	}
	l.part.grow(2 * maxNumber)
	l.part.b = l.behind(l.part.b)
	return l.send()
}

// behind appends the fields that follow the padding. It always appends Count, even if it is 0, because the padding
// consists of Count fields and the client keeps only the last one.
func (l *longList) behind(b []byte) []byte {
	if l.end.count == 0 {
		return append(b, rangeCount, 0)
	}
	return l.end.behind(b)
}

const (
	// minPadding is the size of the shortest padding: one field with a one-byte value.
	minPadding = 2
	// paddingPart bounds the bytes of padding that are appended at a time.
	paddingPart = 16 << 10
)

// appendPadding appends n bytes of padding, which consists of extra Count fields.
// REQUIRES: the caller appends the real Count field afterwards, and n is at least minPadding.
func appendPadding(b []byte, n int) []byte {
	for n > 0 {
		size := min(n, maxNumber)
		if n-size == 1 {
			size--
		}
		// Use the smallest number whose field is exactly size bytes long.
		b = protowire.AppendVarint(append(b, rangeCount), 1<<(7*(size-2)))
		n -= size
	}
	return b
}
