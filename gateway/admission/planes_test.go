package admission

import (
	"context"
	"fmt"
	"hash/maphash"
	"math/bits"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/route"
)

func TestControlPlaneIsOneFlow(t *testing.T) {
	planes := route.NewPlanes("/*")
	l := newLimiter(t, Config{Planes: planes})
	flow := func(key, address string) uint64 {
		planes.Observe([]byte(key))
		return l.arrivalOf(withPeerAddr(t.Context(), address), l.resourceOf([]byte(key)), put(key)).flow
	}
	require.NotEqual(t, flow("/a/pods/x", "192.0.2.1"), flow("/a/events/x", "192.0.2.1"), "the only control plane")
	require.NotEqual(t, flow("/b/pods/x", "192.0.2.1"), flow("/a/pods/x", "192.0.2.1"))
	require.Equal(t, flow("/a/pods/x", "192.0.2.1"), flow("/a/events/x", "192.0.2.2"))
	require.Equal(t, Leases, l.classify("", put("/later/leases/n/x")).class)
	require.Equal(t, Exempt, l.classify("", get("/later/health")).class)
}

func TestTenantIsOneFlowWithAnyKey(t *testing.T) {
	planes := route.NewPlanes("/*")
	planes.Observe([]byte("/a/x"))
	planes.Observe([]byte("/b/x"))
	var caller string
	l := newLimiter(t, Config{Planes: planes, TenantOf: func(context.Context) (string, bool) { return caller, caller != "root" }})
	flow := func(user, key string) uint64 {
		caller = user
		return l.arrivalOf(t.Context(), l.resourceOf([]byte(key)), put(key)).flow
	}
	require.Equal(t, flow("a", "/a/pods/x"), flow("a", "/b/pods/x"))
	require.NotEqual(t, flow("b", "/b/pods/x"), flow("a", "/b/pods/x"))
	require.NotEqual(t, flow("root", "/a/pods/x"), flow("root", "/b/pods/x"))
}

// A flood is refused before it takes the room of another control plane, or of another resource of its own.
func TestFloodFillsOnlyItsOwnQueues(t *testing.T) {
	for _, c := range []struct {
		name                         string
		floodedResources, valueBytes int
		quietKey                     string
	}{
		{"many resources", 100, 100, "/b/minions/x"},
		{"large objects", 100, 64 << 10, "/b/minions/x"},
		{"its neighbour", 1, 64 << 10, "/a/minions/x"},
	} {
		t.Run(c.name, func(t *testing.T) {
			planes := route.NewPlanes("/*")
			planes.Observe([]byte("/a/pods/x"))
			planes.Observe([]byte("/b/pods/x"))
			l := newLimiter(t, Config{Planes: planes, MaxInflight: 8, MaxMutatingInflight: 8})
			defer fill(t, l)()
			value := make([]byte, 64<<10)
			var tickets []*Ticket
			refused := 0
			offer := func(key string, bytes int) {
				req := put(key)
				req.Value = value[:bytes]
				v := l.Arrive("", req)
				tickets = append(tickets, v.Ticket(nil))
				tickets[len(tickets)-1].Enqueue(t.Context(), req, func([]*Ticket) { refused++ })
			}
			// The hashes have a random seed. Take one with which the flows do not collide.
			for l.seed = maphash.MakeSeed(); !isCollisionFree(l.seed); {
				l.seed = maphash.MakeSeed()
			}
			for i := range 3000 {
				offer(fmt.Sprintf("/a/example.com/r%d/x", i%c.floodedResources), c.valueBytes)
			}
			require.Positive(t, refused, "the flood has not filled its queues")
			refused = 0
			for range 100 {
				offer(c.quietKey, 10<<10)
			}
			require.Zero(t, refused)
			for _, ticket := range tickets {
				ticket.Cancel(false)
			}
		})
	}
}

func isCollisionFree(seed maphash.Seed) bool {
	var pairs uint32
	for _, root := range []string{"/a/", "/b/"} {
		dealer.Deal(maphash.String(seed, root), func(i int) { pairs |= 1 << (i / 2) })
	}
	return bits.OnesCount32(pairs) == 2*handSize &&
		bits.OnesCount8(uint8(maphash.String(seed, "minions")^maphash.String(seed, "example.com/r0"))) == handSize/2
}
