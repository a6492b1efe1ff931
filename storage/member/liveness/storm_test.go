package liveness

import (
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// thinLink is 20 Mbit/s.
const thinLink = 2_500_000

// Writes that fill the links for several election timeouts are slow, but they succeed, and cause no election.
func TestBurstOnThinLinks(t *testing.T) {
	for _, burst := range []struct {
		writes, valueBytes, bytesPerSecond int
		atFollowers, spread                bool
	}{
		{writes: 40, valueBytes: 250_000, bytesPerSecond: thinLink},
		// An entry travels to its group's leader and back. These fit into the timeout even if no two of them overlap.
		{writes: 30, valueBytes: 250_000, bytesPerSecond: thinLink, spread: true},
		{writes: 1, valueBytes: 1_400_000, bytesPerSecond: thinLink / 8},
		{writes: 1, valueBytes: 1_400_000, bytesPerSecond: thinLink / 4, spread: true},
		{writes: 30, valueBytes: 250_000, bytesPerSecond: thinLink, atFollowers: true},
	} {
		simulate(t, fmt.Sprintf("writes=%d", burst.writes), setup{size: 3, spread: burst.spread}, func(c *cluster) {
			c.net.shape(time.Millisecond, burst.bytesPerSecond)
			terms := c.terms()
			began := now()
			at := []int{c.leader()}
			if burst.atFollowers {
				at = c.all(at...)
			}
			for i := range burst.writes {
				c.clients.Go(func() {
					_, err := c.put(c.members[at[i%len(at)]], events, burst.valueBytes)
					assert.NoError(c.t, err)
				})
			}
			c.clients.Wait()
			require.Greater(c.t, now().Sub(began), 2*electionTimeout, "the links are not thin")
			c.requireServes(3*electionTimeout, c.all()...)
			require.Equal(c.t, terms, c.terms())
		})
	}
}

// storm lets many clients write at one member for a while. Meanwhile another client writes leases at a follower, which
// answers when its watches have the event. storm returns the sorted latencies of the leases, and the bytes that the
// other clients wrote in a second.
func (c *cluster) storm(at int, d time.Duration, writers, valueBytes int, prefixes ...string) (latencies []time.Duration, bytesPerSecond int) {
	return c.stormBeside(leases, at, d, writers, valueBytes, prefixes...)
}

// stormBeside is like storm, but times the writes below quietPrefix.
func (c *cluster) stormBeside(
	quietPrefix string, at int, d time.Duration, writers, valueBytes int, prefixes ...string,
) (latencies []time.Duration, bytesPerSecond int) {
	follower := c.members[c.all(c.leader())[0]]
	began := now()
	var written atomic.Int64
	var wg sync.WaitGroup
	for i := range writers {
		wg.Go(func() {
			for now().Sub(began) < d {
				if _, err := c.put(c.members[at], prefixes[i%len(prefixes)], valueBytes); !assert.NoError(c.t, err) {
					return
				}
				written.Add(int64(valueBytes))
			}
		})
	}
	for now().Sub(began) < d {
		pass(time.Duration(c.rng.Int64N(int64(20 * time.Millisecond))))
		sent := now()
		_, err := c.put(follower, quietPrefix, 500)
		assert.NoError(c.t, err) //nolint:testifylint // The writers must end before the test does.
		latencies = append(latencies, now().Sub(sent))
	}
	wg.Wait()
	slices.Sort(latencies)
	bytesPerSecond = int(float64(written.Load()) / now().Sub(began).Seconds())
	c.t.Logf("quiet writes: median %v, longest %v; storm: %d bytes a second", latencies[len(latencies)/2], slices.Max(latencies), bytesPerSecond)
	return latencies, bytesPerSecond
}

func TestStormStaysInItsGroup(t *testing.T) {
	const (
		writers    = 128
		valueBytes = 16 << 10
	)
	// With one queue for all writes, a lease would wait this long.
	const backlog = writers * valueBytes * time.Second / thinLink
	for name, prefixes := range map[string][]string{"events": {events}, "core": {core}, "two": {events, pods}, "forwarded": {events}} {
		simulate(t, name, setup{size: 3}, func(c *cluster) {
			c.net.shape(time.Millisecond, thinLink)
			at := c.leader()
			if name == "forwarded" {
				at = c.all(at)[0]
			}
			latencies, bytesPerSecond := c.storm(at, 4*time.Second, writers, valueBytes, prefixes...)
			require.Less(c.t, slices.Max(latencies), backlog*2/5*time.Duration(len(prefixes)))
			require.Greater(c.t, bytesPerSecond, thinLink*7/10)
		})
	}
}

// A custom resource has no group, so it shares core with the nodes of all control planes.
func TestStormStaysWithItsResource(t *testing.T) {
	const (
		writers    = 128
		valueBytes = 16 << 10
	)
	const backlog = writers * valueBytes * time.Second / thinLink
	var tenant []string
	for i := range writers {
		tenant = append(tenant, fmt.Sprintf("/tenant/example.com/r%d/", i))
	}
	for name, prefixes := range map[string][]string{"resource": {"/registry/example.com/widgets/"}, "tenant": tenant} {
		simulate(t, name, setup{size: 3}, func(c *cluster) {
			c.net.shape(time.Millisecond, thinLink)
			_, err := c.put(c.members[c.leader()], nodes, 500)
			require.NoError(c.t, err)
			latencies, bytesPerSecond := c.stormBeside(nodes, c.leader(), time.Second, writers, valueBytes, prefixes...)
			require.Less(c.t, slices.Max(latencies), backlog*2/5)
			require.Greater(c.t, bytesPerSecond, thinLink*7/10)
		})
	}
}

// If writes take long whatever their size, then holding them back would help nobody.
func TestDistanceIsNoOverload(t *testing.T) {
	const (
		writers    = 64
		valueBytes = 4 << 10
		roundTrip  = 80 * time.Millisecond
	)
	simulate(t, "80ms", setup{size: 3}, func(c *cluster) {
		c.net.shape(roundTrip/2, 0)
		c.requireServes(electionTimeout, c.all()...)
		_, bytesPerSecond := c.storm(c.leader(), 4*time.Second, writers, valueBytes, events)
		require.Greater(c.t, bytesPerSecond, int(writers*valueBytes*time.Second/roundTrip)*8/10)
	})
}

// When all disks become slow under load, the budget must grow before requests time out.
func TestSlowDisksAreNoOverload(t *testing.T) {
	for _, sync := range []time.Duration{200 * time.Millisecond, slowSync} {
		simulate(t, fmt.Sprintf("sync=%v", sync), setup{size: 3}, func(c *cluster) {
			c.slowDown(sync, c.all()...)
			c.storm(c.leader(), 30*sync, 128, 4<<10, pods)
		})
	}
}
