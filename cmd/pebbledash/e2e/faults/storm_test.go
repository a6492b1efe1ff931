//go:build linux

package faults

import (
	"context"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"text/tabwriter"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sys/unix"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

var (
	stormFlag         = flag.Duration("storm", 0, "how long each storm of TestStorms lasts")
	stormResourceFlag = flag.String("storm-resource", "events", "the resource that the storms write")
)

const (
	leasePrefix, leaseBytes = "/registry/leases/kube-node-lease/", 500
	nodePrefix, nodeBytes   = "/registry/minions/", 4 << 10
	// leaseInterval is the time between two writes of node leases. It is no divisor of the kernel's throttling periods.
	leaseInterval = 11 * time.Millisecond
)

// storm is a load that exhausts one resource. Each writer sends its next put when the last one is answered.
type storm struct {
	limitedBy                    string
	members, writers, valueBytes int
	// diskBytesPerSecond and linkRate, if set, limit each member's disk and each follower's link.
	diskBytesPerSecond int
	linkRate           string
	// hasOneProcessor gives all servers together one processor, and the clients the others.
	hasOneProcessor bool
	// isRunaway makes the storm write a custom resource. It has no group, so the writes of nodes are timed, which have none either.
	isRunaway bool
}

var storms = []storm{
	{limitedBy: "processor", members: 1, writers: 512, valueBytes: 1 << 10, hasOneProcessor: true},
	{limitedBy: "processor", members: 3, writers: 512, valueBytes: 1 << 10, hasOneProcessor: true},
	{limitedBy: "disk", members: 1, writers: 128, valueBytes: 16 << 10, diskBytesPerSecond: 10e6},
	{limitedBy: "disk", members: 3, writers: 128, valueBytes: 16 << 10, diskBytesPerSecond: 10e6},
	{limitedBy: "disk, custom resource", members: 1, writers: 128, valueBytes: 16 << 10, diskBytesPerSecond: 10e6, isRunaway: true},
	{limitedBy: "disk, custom resource", members: 3, writers: 128, valueBytes: 16 << 10, diskBytesPerSecond: 10e6, isRunaway: true},
	{limitedBy: "link", members: 3, writers: 128, valueBytes: 16 << 10, linkRate: "50mbit"},
}

// layout is a way to distribute the resources over raft groups.
type layout struct {
	name   string
	target server.Target
	// isSplit gives the storm a second cluster on the same machines, as --etcd-servers-overrides does.
	isSplit bool
}

var layouts = []layout{
	{name: "pebbledash", target: server.Pebbledash},
	{name: "one etcd", target: server.Etcd},
	{name: "split etcds", target: server.Etcd, isSplit: true},
}

// TestStorms is the benchmark behind "make bench-storms". It times the writes of node leases and their watch events,
// without and with a storm. All clients use the leader.
func TestStorms(t *testing.T) {
	if *stormFlag == 0 {
		t.Skip("only with -storm")
	}
	skipUnlessNamespaces(t)
	table := tabwriter.NewWriter(os.Stdout, 0, 0, 2, ' ', 0)
	defer table.Flush()
	fmt.Fprintln(table, "limited by\tmembers\tstore\tquiet, ms: write p50\tp99\tevent p99\tfailed\tstorm, ms: write p50\tp99\tevent p99\tfailed\tstorm's puts/s\tfailed")
	programs := programs(t)
	for _, program := range programs {
		keepInMemory(t, program.Path)
	}
	for _, s := range storms {
		for _, program := range programs {
			for _, l := range layouts {
				// --etcd-servers-overrides cannot name a custom resource.
				if l.target == program.Target && (!l.isSplit || !s.isRunaway) {
					t.Run(fmt.Sprintf("%s/%d/%s", s.limitedBy, s.members, l.name), func(t *testing.T) {
						fmt.Fprintf(table, "%s\t%d\t%s\t%s\n", s.limitedBy, s.members, l.name, s.measure(t, program, l))
					})
				}
			}
		}
	}
}

// measure runs the storm on a new cluster, and returns the figures.
func (s storm) measure(t *testing.T, program *server.Binary, l layout) string {
	t.Helper()
	if s.diskBytesPerSecond > 0 && !canThrottle() {
		t.Skip("needs " + throttleFile)
	}
	c := &cluster{network: newNetwork(t, s.members), clk: clock.Real{}, program: program.Path, folder: t.TempDir(), disks: s.diskBytesPerSecond > 0}
	if s.hasOneProcessor {
		c.program = "taskset --cpu-list " + reserveProcessor(t) + " " + c.program
	}
	for i := range s.members {
		m := &member{node: i + 1}
		require.NoError(t, c.prepare(m))
		defer m.lib.Close()
		c.members = append(c.members, m)
	}
	url := c.startPlain(t, 2379)
	if l.isSplit {
		url = c.startPlain(t, 2479)
	}
	for _, m := range c.members {
		if d := m.disk; d != nil {
			require.NoError(t, d.limitBandwidth(s.diskBytesPerSecond))
			defer func() { require.NoError(t, d.limitBandwidth(0)) }()
		}
	}
	for _, m := range c.members[1:] {
		if s.linkRate != "" {
			require.NoError(t, c.limit(m.node, s.linkRate))
		}
	}
	resource, prefix, valueBytes := *stormResourceFlag, leasePrefix, leaseBytes
	if s.isRunaway {
		resource, prefix, valueBytes = "example.com/widgets", nodePrefix, nodeBytes
	}
	// The disk must be done with the build, and with deleting the last run's files.
	unix.Sync()
	c.timeWrites(t, prefix, valueBytes, time.Second) // Meanwhile the leaders of the other groups follow core's.
	quiet := c.timeWrites(t, prefix, valueBytes, *stormFlag/4)

	stop := s.start(t, url, resource)
	stormy := c.timeWrites(t, prefix, valueBytes, *stormFlag)
	return fmt.Sprintf("%s\t%s\t%s", quiet, stormy, stop())
}

// startPlain starts a server with default flags in each member's namespace. It makes the first one the leader, and
// returns its client URL.
func (c *cluster) startPlain(t *testing.T, port int) string {
	t.Helper()
	url := func(m *member, port int) string { return fmt.Sprintf("http://%s:%d", c.address(m.node), port) }
	name := func(m *member) string { return fmt.Sprintf("m%d-%d", m.node, port) }
	var initial []string
	for _, m := range c.members {
		initial = append(initial, name(m)+"="+url(m, port+1))
	}
	ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
	defer cancel()
	plain := &cluster{clk: c.clk}
	for _, m := range c.members {
		folder := c.folder
		if m.disk != nil {
			folder = m.disk.folder
		}
		srv, err := server.New(server.Config{
			Binary: c.wrapper(m), Name: name(m), DataDir: filepath.Join(folder, name(m)), LogPath: filepath.Join(c.folder, name(m)+".log"),
			ClientURL: url(m, port), PeerURL: url(m, port+1), InitialCluster: strings.Join(initial, ","),
		})
		require.NoError(t, err)
		t.Cleanup(func() { assert.NoError(t, srv.Kill()) })
		lib, err := dial(url(m, port))
		require.NoError(t, err)
		defer lib.Close()
		plain.members = append(plain.members, &member{name: name(m), srv: srv, lib: lib})
	}
	require.NoError(t, server.Each(plain.members, func(m *member) error { return m.srv.Restart(ctx) }))
	leader, err := plain.leader(ctx)
	require.NoError(t, err)
	if first := plain.members[0]; leader != first {
		require.NoError(t, plain.transferLeadership(ctx, leader, first))
	}
	_, err = plain.members[0].lib.Get(ctx, leasePrefix)
	require.NoError(t, err)
	return url(c.members[0], port)
}

// timeWrites writes below a prefix at a fixed rate for the duration d. It returns the latencies of the writes and of their
// events, from the time at which each write was due. A failure counts as callTimeout.
func (c *cluster) timeWrites(t *testing.T, prefix string, valueBytes int, d time.Duration) string {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), d+callTimeout)
	defer cancel()
	lib, n := c.members[0].lib, int(d/leaseInterval)
	writes, events := slices.Repeat([]time.Duration{callTimeout}, n), slices.Repeat([]time.Duration{callTimeout}, n)
	watch := lib.Watch(ctx, prefix, clientv3.WithPrefix(), clientv3.WithCreatedNotify())
	require.True(t, (<-watch).Created)
	began := c.clk.Now()
	overdue := func(i int) time.Duration { return c.clk.Since(began) - time.Duration(i)*leaseInterval }
	var clients sync.WaitGroup
	clients.Go(func() {
		for seen := 0; seen < n; {
			r, ok := <-watch
			if !ok {
				return
			}
			for _, e := range r.Events {
				if i, err := strconv.Atoi(string(e.Kv.Key[len(prefix):])); err == nil {
					events[i] = overdue(i)
					seen++
				}
			}
		}
	})
	var failed atomic.Int64
	for i := range n {
		<-c.clk.After(-overdue(i))
		clients.Go(func() {
			if _, err := lib.Put(ctx, prefix+strconv.Itoa(i), randomValue(valueBytes)); err != nil {
				failed.Add(1)
			} else {
				writes[i] = overdue(i)
			}
		})
	}
	clients.Wait()
	percentile := func(all []time.Duration, p int) float64 {
		slices.Sort(all)
		return all[n*p/100].Seconds() * 1000
	}
	return fmt.Sprintf("%.1f\t%.1f\t%.1f\t%d", percentile(writes, 50), percentile(writes, 99), percentile(events, 99), failed.Load())
}
