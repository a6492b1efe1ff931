package call

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/pebbledash/pebbledash/gateway/internal/grpccodec"
	"github.com/pebbledash/pebbledash/gateway/internal/memory"
	"github.com/pebbledash/pebbledash/gateway/internal/request"
	"github.com/pebbledash/pebbledash/gateway/internal/rpcerr"
	"github.com/pebbledash/pebbledash/gateway/internal/service"
	"github.com/pebbledash/pebbledash/gateway/internal/stall"
	"github.com/pebbledash/pebbledash/gateway/internal/transport"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/member"
)

// maxMemoryWait is how long a call waits for memory. It equals the wait for a seat.
const maxMemoryWait = 15 * time.Second

// A Claim is the context of a call, together with the call's share of the memory for requests.
type Claim struct {
	context.Context //nolint:containedctx // A claim is itself a context.
	memory.Claim
	claims *Claims
	// request counts the request's own bytes.
	request memory.Request
	// numPins counts the pins of request. It is 1 less once the call has ended, and request is released at -1.
	numPins  atomic.Int32
	hasEnded atomic.Bool
	// isReleased is set once request is released.
	isReleased atomic.Bool
	// turn is the queue in which the call has a turn, or nil.
	turn atomic.Pointer[chan struct{}]
}

var (
	_ evaluate.Memory    = (*Claim)(nil)
	_ evaluate.Pinner    = (*Claim)(nil)
	_ member.MemoryClaim = (*Claim)(nil)
)

// Init is like [Claims.New], for a Claim that is part of another struct.
func (c *Claim) Init(ctx context.Context, cs *Claims, copies int) {
	c.Context = ctx
	c.claims = cs
	maxSmallBytes := cs.maxSmallBytes
	if copies == service.JSONCopies {
		maxSmallBytes /= service.JSONCopies
	}
	c.Open(cs.budget, copies, maxSmallBytes)
	c.SetClient(transport.ClientOf(ctx))
}

const (
	// callBytes estimates the memory of a write beside its encoded size. It includes a few operations.
	callBytes = 2 << 10
	// OpBytes estimates the memory of a transaction's operation, decoded and translated, beside its encoded size.
	OpBytes = 512
)

// CountRequest counts a request of the given first key and size, and reports whether there is memory for it. It stays
// counted until the call has ended, and the store has let go of it.
func (c *Claim) CountRequest(key []byte, bytes int) bool {
	flow := c.claims.FlowOf(key)
	c.SetFlow(flow)
	if upload := transport.TakeUpload(c.Context, bytes); upload != nil {
		return upload.Complete(&c.request, flow, bytes+callBytes)
	}
	return c.request.Take(c.claims.budget, flow, bytes+callBytes)
}

// Begin gives the claim the flow of a decoded request, and counts the request. It reports whether there is memory for it.
// Seats bound the short reads, so those are not counted.
func (c *Claim) Begin(req any, bytes int) bool {
	key := grpccodec.FirstKey(req)
	switch r := req.(type) {
	case *pb.TxnRequest:
		bytes += max(request.NumOps(r)*OpBytes-callBytes, 0)
	case *pb.PutRequest, *pb.DeleteRangeRequest:
	default:
		if bytes <= callBytes {
			c.SetFlow(c.claims.FlowOf(key))
			return true
		}
	}
	return c.CountRequest(key, bytes)
}

// Pin implements evaluate.Pinner.
func (c *Claim) Pin() { c.numPins.Add(1) }

// Unpin implements evaluate.Pinner.
func (c *Claim) Unpin() {
	if c.numPins.Add(-1) < 0 && !c.isReleased.Swap(true) {
		c.request.Release()
	}
}

func (c *Claim) endRequest() {
	if !c.hasEnded.Swap(true) {
		c.Unpin()
		c.EndTurn()
	}
}

// Close implements member.MemoryClaim.
func (c *Claim) Close() {
	c.endRequest()
	c.Claim.Close()
}

// ClaimOf returns the claim of a call. REQUIRES: ctx is derived from a claim.
func ClaimOf(ctx context.Context) *Claim { return evaluate.MemoryOf(ctx).(*Claim) }

// Value implements context.Context.
func (c *Claim) Value(key any) any {
	if _, ok := key.(evaluate.MemoryKey); ok {
		return c
	}
	return c.Context.Value(key)
}

// AfterFunc saves a goroutine for each context that is derived from c.
func (c *Claim) AfterFunc(f func()) (stop func() bool) {
	if parent, ok := c.Context.(interface{ AfterFunc(func()) func() bool }); ok {
		return parent.AfterFunc(f)
	}
	return context.AfterFunc(c.Context, f)
}

// Need implements evaluate.Memory.
func (c *Claim) Need(bytes int) error { return toStoreError(c.Claim.Need(bytes)) }

// Expect implements evaluate.Memory.
func (c *Claim) Expect(bytes int) error { return toStoreError(c.Claim.Expect(bytes)) }

func toStoreError(err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, memory.ErrTooLarge):
		return evaluate.ErrAnswerTooLong
	}
	return evaluate.ErrNoMemory
}

// IsShort reports whether the call has failed for lack of memory. It then had no effect, and may run again.
func (c *Claim) IsShort(err error) bool {
	return err != nil && c.MissingBytes() > 0 && errors.Is(rpcerr.ToGRPC(err), rpctypes.ErrGRPCRequestTooManyRequests)
}

// AwaitMissing implements member.MemoryClaim. Its error is a gRPC status.
//
// REQUIRES: the call holds no seat, and nothing else that a holder of memory might wait for.
func (c *Claim) AwaitMissing(ctx context.Context) error {
	bytes := c.MissingBytes()
	if c.NeededBytes() == 0 || c.awaitTurn(ctx) {
		bounded, cancel := context.WithTimeout(ctx, maxMemoryWait)
		defer cancel()
		if c.Wait(bounded, bytes) == nil {
			return nil
		}
	}
	if err := ctx.Err(); err != nil {
		return err
	}
	return c.claims.Refuse()
}

// Run repeats an attempt until it has the memory that it needs.
func (c *Claim) Run(attempt func() error) error {
	for {
		if err := attempt(); !c.IsShort(err) {
			return err
		}
		if err := c.AwaitMissing(c.Context); err != nil {
			return err
		}
	}
}

// CloseWhenSent closes the claim once the client has the outcome of a unary call. It returns the response to send.
func (c *Claim) CloseWhenSent(codec *grpccodec.Codec, resp any, err error) (any, error) {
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
