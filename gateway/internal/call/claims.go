package call

import (
	"context"
	"hash/maphash"
	"log/slog"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/pebbledash/pebbledash/gateway/internal/memory"
	"github.com/pebbledash/pebbledash/storage/route"
)

// Claims hands out the memory for requests to calls.
type Claims struct {
	budget *memory.Budget
	planes *route.Planes
	// maxSmallBytes is the size up to which a claim counts as small (memory.Claim.Open).
	maxSmallBytes int
	refusals      *RefusalLog
	// flowSeed seeds the hashes of flows.
	flowSeed maphash.Seed
	turns    turns
}

// NewClaims returns Claims on the given budget.
func NewClaims(budget *memory.Budget, planes *route.Planes, maxSmallBytes int, refusals *RefusalLog) *Claims {
	return &Claims{
		budget: budget, planes: planes, maxSmallBytes: maxSmallBytes, refusals: refusals,
		flowSeed: maphash.MakeSeed(), turns: newTurns(),
	}
}

// New returns an empty claim for a call whose answer has the given number of copies. The caller must close it.
func (cs *Claims) New(ctx context.Context, copies int) *Claim {
	c := new(Claim)
	c.Init(ctx, cs, copies)
	return c
}

// FlowOf returns the flow of the requests for a key, which is its resource and its control plane.
func (cs *Claims) FlowOf(key []byte) uint64 {
	return maphash.Bytes(cs.flowSeed, cs.planes.ResourcePath(key))
}

// Refuse returns the error for a request that does not fit into memory.
func (cs *Claims) Refuse() error {
	cs.refusals.Add("the memory for requests is in use", slog.Int("limit_bytes", cs.budget.TotalBytes()))
	return rpctypes.ErrGRPCRequestTooManyRequests
}

// Reserve waits for a fixed amount of memory. The caller must call release afterwards.
func (cs *Claims) Reserve(ctx context.Context, bytes int) (release func(), err error) {
	c := cs.New(ctx, 1)
	return c.Close, c.Run(func() error { return c.Expect(bytes) })
}

// Lend returns a context with an empty claim, from which a long copy may borrow. The caller must call release afterwards.
func (cs *Claims) Lend(ctx context.Context) (_ context.Context, release func()) {
	c := cs.New(ctx, 1)
	return c, c.Close
}
