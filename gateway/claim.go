package gateway

import (
	"context"
	"errors"
	"log/slog"
	"time"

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
}

var (
	_ evaluate.Memory    = (*claim)(nil)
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
	c.base.refusals.add("the memory for requests is in use", slog.Int("limit_bytes", c.base.memory.TotalBytes()))
	return rpctypes.ErrGRPCRequestTooManyRequests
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
	// grpc-go frees no buffer if the connection breaks, so a timer must close the claim at the latest.
	timer := time.AfterFunc(stall.DefaultBudget, c.Close)
	return grpccodec.Encoded(append(buffers, grpccodec.NewSentinel(&codec.Buffers, func() {
		timer.Stop()
		c.Close()
	}))), nil
}
