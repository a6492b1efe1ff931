package probes

import (
	"context"
	"crypto/rand"
	"math"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/testing/etcdclient"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

const (
	// testTimeout is the timeout of a whole test. Only a test that hangs reaches it.
	testTimeout  = 5 * time.Minute
	pollInterval = 20 * time.Millisecond
)

type member struct {
	*server.Server
	client *clientv3.Client
	// probeURL is the member's --listen-metrics-urls, where the probes are sent.
	probeURL string
	// ownLog is a file to which the process logs directly, with no pipe in between.
	ownLog string
	// link carries the connections of other members to this one.
	link *link
}

type cluster struct {
	t       *testing.T
	ctx     context.Context
	program *server.Binary
	members []*member
	// servers has the servers of the members, and one more that may join.
	servers server.Cluster
}

// newCluster starts a cluster with InitialCorruptCheck enabled, as in our Kubernetes manifests.
func newCluster(t *testing.T, size int, args ...string) *cluster {
	t.Helper()
	t.Parallel()
	if testing.Short() && size > 1 {
		t.Skip("not in -short")
	}
	program := server.Program(t)
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	t.Cleanup(cancel)
	c := &cluster{t: t, ctx: ctx, program: program}
	c.servers = server.PrepareCluster(t, server.Config{Binary: program.Path, Args: []string{"--feature-gates=InitialCorruptCheck=true"}}, size+1)
	c.servers[:size].SetInitialCluster()
	for range size {
		c.startMember(args...)
	}
	require.NoError(t, c.servers[:size].AwaitServing(ctx))
	return c
}

// startMember starts the next of c.servers.
func (c *cluster) startMember(args ...string) *member {
	t := c.t
	s := c.servers[len(c.members)]
	urls, err := server.FreeURLs(2)
	require.NoError(t, err)
	maxReplyBytes := int64(math.MaxInt64)
	if c.program.Target == server.Pebbledash {
		// The test makes a member lag by throttling the connections that it accepts. But the member could also catch up
		// over connections that it opens itself. To prevent this, the proxies close a connection after maxReplyBytes of
		// replies.
		maxReplyBytes = 2 * chunkBytes
	}
	m := &member{Server: s, probeURL: urls[0], ownLog: s.DataDir() + ".log", link: newLink(t, s.PeerURL(), urls[1], maxReplyBytes)}
	m.AddArgs("--listen-peer-urls="+urls[1], "--listen-metrics-urls="+m.probeURL, "--log-outputs=stderr,"+m.ownLog)
	m.AddArgs(args...)
	require.NoError(t, m.StartAsync())
	t.Cleanup(func() { assert.NoError(t, m.Kill()) }) // Before its link closes.
	m.client = etcdclient.New(t, clientv3.Config{}, m.Endpoint())
	c.members = append(c.members, m)
	return m
}

// waitUntil calls done repeatedly until it returns true. The test fails if m exits first.
func (c *cluster) waitUntil(m *member, done func() bool) {
	c.t.Helper()
	for !done() {
		select {
		case <-clock.Real{}.After(pollInterval):
		case <-m.Exited():
			c.t.Fatal("the member has exited")
		case <-c.ctx.Done():
			c.t.Fatal("timed out waiting for the member's state")
		}
	}
}

func (c *cluster) leaderAndFollower() (leader, follower *member) {
	i, _, err := etcdclient.Connect(c.t, nil, c.servers[:len(c.members)].Endpoints()...).Leader(c.ctx)
	require.NoError(c.t, err)
	return c.members[i], c.members[(i+1)%len(c.members)]
}

func (c *cluster) status(m *member) *clientv3.StatusResponse {
	s, err := m.client.Status(c.ctx, m.Endpoint())
	require.NoError(c.t, err)
	return s
}

// put writes a value of chunks * chunkBytes bytes, and returns its revision. It retries a failed write, because a busy
// machine may cause an election.
func (c *cluster) put(m *member, chunks int) int64 {
	value := make([]byte, chunks*chunkBytes)
	_, _ = rand.Read(value)
	var res *clientv3.PutResponse
	c.waitUntil(m, func() bool {
		res, _ = m.client.Put(c.ctx, rand.Text(), string(value))
		return res != nil
	})
	return res.Header.Revision
}

// probe fetches path from the member, and returns the HTTP status code, or 0 if there is no response.
func (m *member) probe(ctx context.Context, path string) int {
	status, _, _ := server.Get(ctx, nil, m.probeURL+path)
	return status
}

// expect checks the status codes of m's /livez, /readyz and /health.
func (c *cluster) expect(m *member, livez, readyz, health int) {
	c.t.Helper()
	c.waitUntil(m, func() bool { return m.probe(c.ctx, "/metrics") == statusOK })
	var all sync.WaitGroup
	for path, want := range map[string]int{"/livez": livez, "/readyz": readyz, "/health": health} {
		all.Go(func() {
			if want == statusOK {
				assert.Equal(c.t, statusOK, m.probe(c.ctx, path), path)
				return
			}
			// Accept a timeout too, because a kubelet also treats it as a failure.
			ctx, cancel := context.WithTimeout(c.ctx, time.Second)
			defer cancel()
			assert.Contains(c.t, []int{want, 0}, m.probe(ctx, path), path)
		})
	}
	all.Wait()
}

// localRevision sends a serializable read to m, and returns the revision in the response.
func (c *cluster) localRevision(m *member) int64 {
	res, err := m.client.Get(c.ctx, "key", clientv3.WithSerializable())
	require.NoError(c.t, err)
	return res.Header.Revision
}
