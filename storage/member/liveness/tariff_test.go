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

// A tariff holds a disk's prices for a sync.
type tariff struct {
	perSync        time.Duration
	bytesPerSecond int
	// isThrottled makes syncs free until a period's allowance is used up. The disk then pauses, as below a cgroup.
	isThrottled bool
}

const throttlePeriod = 100 * time.Millisecond

var (
	quickDisk  = tariff{perSync: 2 * time.Millisecond, bytesPerSecond: 20e6}
	slowSyncs  = tariff{perSync: 150 * time.Millisecond}
	fewBytes   = tariff{perSync: time.Millisecond, bytesPerSecond: 4e6}
	diskPrices = map[string]tariff{
		"operations":           {perSync: 40 * time.Millisecond},
		"slow-operations":      slowSyncs,
		"bytes":                fewBytes,
		"both":                 {perSync: 15 * time.Millisecond, bytesPerSecond: 8e6},
		"throttled-operations": {perSync: 40 * time.Millisecond, isThrottled: true},
		"throttled-bytes":      {bytesPerSecond: 4e6, isThrottled: true},
	}
)

// meter charges the syncs of one disk.
type meter struct {
	tariff atomic.Pointer[tariff]
	// paidUntil is when the syncs so far are paid for. Syncs do not overlap.
	paidUntil time.Time
}

// charge waits as long as a sync of the given bytes takes.
func (m *meter) charge(bytes int) {
	t := m.tariff.Load()
	if t == nil {
		return
	}
	price := t.perSync
	if t.bytesPerSecond > 0 {
		price += time.Duration(bytes) * time.Second / time.Duration(t.bytesPerSecond)
	}
	if !t.isThrottled {
		pass(price)
		return
	}
	if start := now().Truncate(throttlePeriod); m.paidUntil.Before(start) {
		m.paidUntil = start
	}
	m.paidUntil = m.paidUntil.Add(price)
	pass(m.paidUntil.Truncate(throttlePeriod).Sub(now()))
}

// oneQueue is a model of etcd at its best. Each sync carries all writes that wait, and nothing else takes time, apart
// from the two syncs that commit its database ten times a second.
type oneQueue struct {
	meter
	writes chan queuedWrite
}

type queuedWrite struct {
	bytes int
	done  chan struct{}
}

func (q *oneQueue) put(_ string, valueBytes int) {
	const keyBytes = 100
	w := queuedWrite{keyBytes + valueBytes, make(chan struct{})}
	pass(clientDelay)
	q.writes <- w
	<-w.done
}

func (q *oneQueue) run() {
	committed := now()
	for first := range q.writes {
		batch := []queuedWrite{first}
		bytes := first.bytes
		for range len(q.writes) {
			w := <-q.writes
			batch = append(batch, w)
			bytes += w.bytes
		}
		q.charge(bytes)
		for _, w := range batch {
			close(w.done)
		}
		if now().Sub(committed) >= 100*time.Millisecond {
			q.charge(0)
			q.charge(0)
			committed = now()
		}
	}
}

// clientDelay is the time from an answer until the client's next request arrives.
const clientDelay = time.Millisecond

// A load is a number of writers that begin at once, after a calm.
type load struct {
	writers, valueBytes int
	duration            time.Duration
}

// outcome holds the figures of a load.
type outcome struct {
	writesPerSecond float64
	// quietDelay is the 95th percentile of the quiet writes. They are too few for the 99th.
	quietDelay time.Duration
}

// run writes a custom resource. Beside it, it renews leases and writes nodes, which share the custom resource's group.
func (l load) run(put func(prefix string, valueBytes int)) outcome {
	var writers, quiet sync.WaitGroup
	var written atomic.Int64
	began := now()
	for range l.writers {
		writers.Go(func() {
			for now().Sub(began) < l.duration {
				put("/registry/example.com/widgets/", l.valueBytes)
				written.Add(1)
			}
		})
	}
	const interval = 23 * time.Millisecond
	delays := make([]time.Duration, l.duration/interval)
	for i := range delays {
		quiet.Go(func() {
			pass(time.Duration(i) * interval)
			sent := now()
			put([]string{leases, nodes}[i%2], 500)
			delays[i] = now().Sub(sent)
		})
	}
	writers.Wait()
	rate := float64(written.Load()) / now().Sub(began).Seconds()
	quiet.Wait()
	slices.Sort(delays)
	return outcome{rate, delays[len(delays)*95/100]}
}

// compare runs a load on the cluster, and then on the model of etcd, on disks with the given tariff.
func (c *cluster) compare(t tariff, l load) (ours, etcds outcome) {
	q := &oneQueue{writes: make(chan queuedWrite, 1000)}
	q.tariff.Store(&t)
	go q.run()
	defer close(q.writes)
	for _, d := range c.disks {
		d.tariff.Store(&t)
	}
	leader := c.members[c.leader()]
	ours = l.run(func(prefix string, valueBytes int) {
		pass(clientDelay)
		_, err := c.put(leader, prefix, valueBytes)
		assert.NoError(c.t, err)
	})
	etcds = l.run(q.put)
	c.t.Logf("%+v: %.0f writes a second, quiet ones %v; one queue: %.0f, %v",
		t, ours.writesPerSecond, ours.quietDelay, etcds.writesPerSecond, etcds.quietDelay)
	return ours, etcds
}

// requireCheapProtection requires the contract for overload.
func (c *cluster) requireCheapProtection(t tariff, l load) {
	c.t.Helper()
	ours, etcds := c.compare(t, l)
	minShare := 0.8
	if t == fewBytes && l.writers*l.valueBytes < 100_000 {
		// These writers leave the disk idle for a fifth of the time. Their rate passes for its limit, and the headroom comes
		// off that. See docs/overload.md.
		minShare = 0.68
	}
	require.GreaterOrEqual(c.t, ours.writesPerSecond, minShare*etcds.writesPerSecond)
	require.LessOrEqual(c.t, ours.quietDelay, max(etcds.quietDelay*3/2, 50*time.Millisecond))
	// Only a backlog of bytes is the storm's fault.
	if t.bytesPerSecond > 0 && l.writers*l.valueBytes > t.bytesPerSecond/5 {
		require.Less(c.t, ours.quietDelay, etcds.quietDelay)
	}
}

func TestProtectionIsCheap(t *testing.T) {
	loads := []load{
		{writers: 200, valueBytes: 10_000, duration: 3 * time.Second},
		// In a shorter run, the quiet writes behind one growth of the log's file would make up the percentile.
		{writers: 64, valueBytes: 1_000, duration: 5 * time.Second},
		{writers: 64, valueBytes: 10_000, duration: 2 * time.Second},
		{writers: 32, valueBytes: 100_000, duration: 3 * time.Second},
	}
	if *rounds == 0 {
		loads = loads[:1]
	}
	for name, prices := range diskPrices {
		for _, l := range loads {
			// Where bytes are scarce, only a hundred large writes fit into 3 s, and the first trial of a limit decides their rate.
			if prices.bytesPerSecond > 0 && l.valueBytes >= 100_000 {
				l.duration = 10 * time.Second
			}
			simulate(t, fmt.Sprintf("%s,writers=%d,bytes=%d", name, l.writers, l.valueBytes), setup{size: 3}, func(c *cluster) {
				c.requireCheapProtection(prices, l)
			})
		}
	}
}

// A disk's earlier speed must not matter for long.
func TestProtectionFollowsTheDisk(t *testing.T) {
	simulate(t, "changing", setup{size: 3}, func(c *cluster) {
		for _, prices := range []tariff{fewBytes, slowSyncs, fewBytes, quickDisk, slowSyncs} {
			c.requireCheapProtection(prices, load{writers: 200, valueBytes: 8_000, duration: 3 * time.Second})
		}
	})
}
