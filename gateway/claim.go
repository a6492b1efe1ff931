package gateway

import (
	"context"
	"errors"
	"hash/maphash"
	"log/slog"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/pebbledash/pebbledash/gateway/internal/grpccodec"
	"github.com/pebbledash/pebbledash/gateway/internal/memory"
	"github.com/pebbledash/pebbledash/gateway/internal/rpcerr"
	"github.com/pebbledash/pebbledash/gateway/internal/service"
	"github.com/pebbledash/pebbledash/gateway/internal/stall"
	"github.com/pebbledash/pebbledash/gateway/internal/transport"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/member"
)

// partsInMemory is the memory of a streamed list, in parts: one is read, one waits, one is sent, and one is for the cursor.
const partsInMemory = 4

// listStreamBytes is the claim of a streamed list.
const listStreamBytes = partsInMemory * streamChunkBytes

// maxMemoryWait is how long a call waits for memory. It equals the wait for a seat.
const maxMemoryWait = 15 * time.Second

// A claim is the context of a call, together with the call's share of the memory for requests.
type claim struct {
	context.Context //nolint:containedctx // A claim is itself a context.
	memory.Claim
	base *serviceBase
	// request counts the request's own bytes.
	request memory.Request
	// numPins counts the pins of request. It is 1 less once the call has ended, and request is released at -1.
	numPins  atomic.Int32
	hasEnded atomic.Bool
	// isReleased is set once request is released.
	isReleased atomic.Bool
}

var (
	_ evaluate.Memory    = (*claim)(nil)
	_ evaluate.Pinner    = (*claim)(nil)
	_ member.MemoryClaim = (*claim)(nil)
)

func (s *serviceBase) newClaim(ctx context.Context, copies int) *claim {
	c := new(claim)
	c.init(ctx, s, copies)
	return c
}

func (c *claim) init(ctx context.Context, s *serviceBase, copies int) {
	c.Context = ctx
	c.base = s
	maxSmallBytes := max(s.cfg.MaxRequestBytes, defaultMaxRequestBytes) + recvOverhead
	if copies == service.JSONCopies {
		maxSmallBytes /= service.JSONCopies
	}
	c.Open(s.memory, copies, maxSmallBytes)
	c.SetClient(transport.ClientOf(ctx))
}

// callBytes estimates the memory of a write beside its encoded size.
const callBytes = 2 << 10

// flowOf returns the flow of the requests for a key, which is its resource and its control plane.
func (s *serviceBase) flowOf(key []byte) uint64 {
	return maphash.Bytes(s.flowSeed, s.cfg.Planes.ResourcePath(key))
}

// refuseRequest returns the error for a request that does not fit into memory.
func (s *serviceBase) refuseRequest() error {
	s.refusals.add("the memory for requests is in use", slog.Int("limit_bytes", s.memory.TotalBytes()))
	return rpctypes.ErrGRPCRequestTooManyRequests
}

// CountRequest counts a request of the given first key and size, and reports whether there is memory for it. It stays
// counted until the call has ended, and the store has let go of it.
func (c *claim) CountRequest(key []byte, bytes int) bool {
	flow := c.base.flowOf(key)
	c.SetFlow(flow)
	return c.request.Take(c.base.memory, flow, bytes+callBytes)
}

// begin gives the claim the flow of a decoded request, and counts the request. It reports whether there is memory for it.
// Seats bound the short reads, so those are not counted.
func (c *claim) begin(req any, bytes int) bool {
	key := grpccodec.FirstKey(req)
	switch req.(type) {
	case *pb.PutRequest, *pb.DeleteRangeRequest, *pb.TxnRequest:
	default:
		if bytes <= callBytes {
			c.SetFlow(c.base.flowOf(key))
			return true
		}
	}
	return c.CountRequest(key, bytes)
}

// Pin implements evaluate.Pinner.
func (c *claim) Pin() { c.numPins.Add(1) }

// Unpin implements evaluate.Pinner.
func (c *claim) Unpin() {
	if c.numPins.Add(-1) < 0 && !c.isReleased.Swap(true) {
		c.request.Release()
	}
}

func (c *claim) endRequest() {
	if !c.hasEnded.Swap(true) {
		c.Unpin()
	}
}

// Close implements member.MemoryClaim.
func (c *claim) Close() {
	c.endRequest()
	c.Claim.Close()
}

// claimOf returns the claim of a call. REQUIRES: ctx is derived from a claim.
func claimOf(ctx context.Context) *claim { return evaluate.MemoryOf(ctx).(*claim) }

// Value implements context.Context.
func (c *claim) Value(key any) any {
	if _, ok := key.(evaluate.MemoryKey); ok {
		return c
	}
	return c.Context.Value(key)
}

// AfterFunc saves a goroutine for each context that is derived from c.
func (c *claim) AfterFunc(f func()) (stop func() bool) {
	if parent, ok := c.Context.(interface{ AfterFunc(func()) func() bool }); ok {
		return parent.AfterFunc(f)
	}
	return context.AfterFunc(c.Context, f)
}

// Need implements evaluate.Memory.
func (c *claim) Need(bytes int) error { return toStoreError(c.Claim.Need(bytes)) }

// Expect implements evaluate.Memory.
func (c *claim) Expect(bytes int) error { return toStoreError(c.Claim.Expect(bytes)) }

func toStoreError(err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, memory.ErrTooLarge):
		return evaluate.ErrAnswerTooLong
	}
	return evaluate.ErrNoMemory
}

// isShort reports whether the call has failed for lack of memory. It then had no effect, and may run again.
func (c *claim) isShort(err error) bool {
	return err != nil && c.MissingBytes() > 0 && errors.Is(rpcerr.ToGRPC(err), rpctypes.ErrGRPCRequestTooManyRequests)
}

// AwaitMissing implements member.MemoryClaim. Its error is a gRPC status.
//
// REQUIRES: the call holds no seat, and nothing else that a holder of memory might wait for.
func (c *claim) AwaitMissing(ctx context.Context) error {
	bounded, cancel := context.WithTimeout(ctx, maxMemoryWait)
	defer cancel()
	if c.Wait(bounded, c.MissingBytes()) == nil {
		return nil
	}
	if err := ctx.Err(); err != nil {
		return err
	}
	return c.base.refuseRequest()
}

// run repeats an attempt until it has the memory that it needs.
func (c *claim) run(attempt func() error) error {
	for {
		if err := attempt(); !c.isShort(err) {
			return err
		}
		if err := c.AwaitMissing(c.Context); err != nil {
			return err
		}
	}
}

// reserve waits for a fixed amount of memory. The caller must call release afterwards.
func (s *serviceBase) reserve(ctx context.Context, bytes int) (release func(), err error) {
	c := s.newClaim(ctx, 1)
	return c.Close, c.run(func() error { return c.Expect(bytes) })
}

// lend returns a context with an empty claim, from which a long copy may borrow. The caller must call release afterwards.
func (s *serviceBase) lend(ctx context.Context) (_ context.Context, release func()) {
	c := s.newClaim(ctx, 1)
	return c, c.Close
}

// closeWhenSent closes the claim once the client has the outcome of a unary call. It returns the response to send.
func (c *claim) closeWhenSent(codec *grpccodec.Codec, resp any, err error) (any, error) {
	c.endRequest()
	if err != nil || !c.Trim() {
		c.Close()
		return resp, err
	}
	if transport.Serves(c) {
		transport.HoldUntilSent(c, &c.Claim)
		return resp, nil
	}
	buffers, err := codec.Encode(resp)
	if err != nil {
		c.Close()
		return nil, err
	}
	// The call is on a connection in memory. grpc-go frees no buffer if that breaks, so a timer must close the claim at the latest.
	timer := time.AfterFunc(stall.DefaultBudget, c.Close)
	return grpccodec.Encoded(append(buffers, grpccodec.NewSentinel(&codec.Buffers, func() {
		timer.Stop()
		c.Close()
	}))), nil
}
