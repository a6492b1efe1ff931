package member_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/route"
)

// testTimeout bounds every wait. A longer wait counts as a hang.
const testTimeout = 60 * time.Second

// groupKeys holds one key from each group.
var groupKeys = []string{"/registry/events/e", "/registry/leases/l", "/registry/pods/p", "core"}

// cluster is a set of members in one process, connected over loopback.
type cluster struct {
	t      *testing.T
	routes *route.Table
	nodes  []*node
	// configure changes a member's Config. It may be nil, and is never called concurrently.
	configure   func(*member.Config)
	configureMu sync.Mutex
}

// node is one member, running or stopped, with the resources that survive its restarts.
type node struct {
	c         *cluster
	name, url string
	addr      string
	fs        *engine.MemFS
	join      bool
	*member.Member
	listener net.Listener
	sink     *sink
	log      *logRecorder
	failed   chan error
}

// sink records what a member publishes: whole revisions of events, in order.
type sink struct {
	t  *testing.T
	mu sync.Mutex // guards the fields below
	// events holds the events published since the last call of Restored.
	events   []*mvccpb.Event
	restored int
	revision int64
	// bulk maps each revision to the spans of its bulk deletes.
	bulk map[int64][]mvcc.Span
}

// Publish implements revline.Sink.
func (s *sink) Publish(events []*mvccpb.Event, revision int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	last := s.revision
	for _, e := range events {
		if e.Kv.ModRevision <= s.revision || e.Kv.ModRevision < last || e.Kv.ModRevision > revision {
			s.t.Errorf("revision %d was published after %d, in a call up to %d", e.Kv.ModRevision, last, revision)
		}
		last = e.Kv.ModRevision
	}
	s.events = append(s.events, events...)
	s.revision = revision
}

// PublishBulk implements revline.Sink.
func (s *sink) PublishBulk(events []*mvccpb.Event, spans []mvcc.Span, revision int64) {
	s.Publish(events, revision)
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.bulk == nil {
		s.bulk = map[int64][]mvcc.Span{}
	}
	s.bulk[revision] = spans
}

// bulkRevisions returns the number of published revisions with bulk deletes.
func (s *sink) bulkRevisions() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.bulk)
}

// Restored implements revline.Sink.
func (s *sink) Restored(revision int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if revision <= s.revision {
		s.t.Errorf("restored at %d, after %d", revision, s.revision)
	}
	s.events = nil
	s.revision = revision
	s.restored++
}

// lastRevision returns the last published revision. It can lag behind the closed revision.
func (s *sink) lastRevision() int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.revision
}

// restores returns how often Restored was called.
func (s *sink) restores() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.restored
}

// eventsFrom returns, as text, the published events at or after the given revision.
func (s *sink) eventsFrom(revision int64) (out []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, e := range s.events {
		if e.Kv.ModRevision >= revision {
			out = append(out, fmt.Sprintf("%d %s %s=%s", e.Kv.ModRevision, e.Type, e.Kv.Key, e.Kv.Value))
		}
	}
	return out
}

// logRecorder is a slog.Handler that collects a member's log messages.
type logRecorder struct {
	slog.Handler
	mu       *sync.Mutex // guards messages
	messages *[]string
}

func newLog(t *testing.T) *logRecorder {
	t.Helper()
	h := slog.NewTextHandler(t.Output(), &slog.HandlerOptions{Level: slog.LevelWarn})
	return &logRecorder{h, new(sync.Mutex), new([]string)}
}

func (l *logRecorder) Enabled(context.Context, slog.Level) bool { return true }

func (l *logRecorder) Handle(ctx context.Context, r slog.Record) error {
	l.mu.Lock()
	*l.messages = append(*l.messages, r.Message)
	l.mu.Unlock()
	if !l.Handler.Enabled(ctx, r.Level) {
		return nil
	}
	return l.Handler.Handle(ctx, r)
}

func (l *logRecorder) WithAttrs(attrs []slog.Attr) slog.Handler {
	return &logRecorder{l.Handler.WithAttrs(attrs), l.mu, l.messages}
}

// count returns how often a message was logged.
func (l *logRecorder) count(message string) (n int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, m := range *l.messages {
		if m == message {
			n++
		}
	}
	return n
}

// parallelTests records which tests have already called t.Parallel. Cluster tests run in parallel because they
// mostly wait for elections.
var parallelTests sync.Map

// newCluster starts a cluster of the given size, and waits until all members are ready.
func newCluster(t *testing.T, size int, configure func(*member.Config)) *cluster {
	t.Helper()
	if _, already := parallelTests.LoadOrStore(t, true); !already {
		t.Parallel()
	}
	routes, err := route.Parse(route.DefaultResourceGroups, "/registry")
	require.NoError(t, err)
	c := &cluster{t: t, routes: routes, configure: configure}
	for range size {
		c.add(false)
	}
	t.Cleanup(func() {
		for _, n := range c.nodes {
			n.close()
		}
	})
	c.open(c.nodes...)
	return c
}

// withStableLeader raises the election timeout to 3 s, so that the leader stays in place on a busy machine. Leadership
// transfers stay fast, and so do elections after the leader's process has exited.
func withStableLeader(cfg *member.Config) { cfg.ElectionTicks = 100 }

// add prepares another member without starting it.
func (c *cluster) add(join bool) *node {
	c.t.Helper()
	l, err := listenAnywhere()
	require.NoError(c.t, err)
	n := &node{
		c: c, name: string(rune('a' + len(c.nodes))), listener: l, addr: l.Addr().String(),
		url: "http://" + l.Addr().String(), fs: engine.NewMem(), join: join,
	}
	c.nodes = append(c.nodes, n)
	return n
}

// open starts members concurrently, and waits until they are ready.
func (c *cluster) open(nodes ...*node) {
	c.t.Helper()
	errs := make([]error, len(nodes))
	var wg sync.WaitGroup
	for i, n := range nodes {
		wg.Go(func() { errs[i] = n.open() })
	}
	wg.Wait()
	require.NoError(c.t, errors.Join(errs...))
	for _, n := range nodes {
		n.awaitReady()
	}
}

func (n *node) config() member.Config {
	var initial []string
	for _, m := range n.c.nodes {
		initial = append(initial, m.name+"="+m.url)
	}
	failed := make(chan error, 1) // A killed member may still fail after the node has restarted.
	n.sink = &sink{t: n.c.t}
	n.log = newLog(n.c.t)
	n.failed = failed
	cfg := member.Config{
		Dir: "data", FS: n.fs, Name: n.name, PeerURLs: []string{n.url}, ClientURLs: []string{"http://client-of-" + n.name + ":1"},
		InitialCluster: strings.Join(initial, ","), Join: n.join, Routes: n.c.routes,
		PeerListeners: []net.Listener{n.listener}, PeerConnect: connect, LaxReconfig: true, MaxLearners: 1,
		TickInterval: 30 * time.Millisecond, ElectionTicks: 10,
		CacheBytes: 1 << 20, Logger: slog.New(n.log), Events: n.sink,
		Fatal: func(err error) { failed <- err },
	}
	if n.c.configure != nil {
		n.c.configureMu.Lock()
		defer n.c.configureMu.Unlock()
		n.c.configure(&cfg)
	}
	return cfg
}

func (n *node) open() (err error) {
	if n.listener == nil {
		if n.listener, err = listen(n.addr); err != nil {
			return err
		}
	}
	n.Member, err = member.Open(n.c.t.Context(), n.config())
	return err
}

// requireOpenFails requires that opening the member fails with an error whose text contains the given string.
func (n *node) requireOpenFails(why string) {
	n.c.t.Helper()
	require.ErrorContains(n.c.t, n.open(), why)
	n.Member = nil
	_ = n.listener.Close()
	n.listener = nil
}

func (n *node) awaitReady() {
	n.c.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), testTimeout)
	defer cancel()
	select {
	case <-n.Ready():
	case err := <-n.failed:
		n.c.t.Fatalf("member %s: %v", n.name, err)
	case <-ctx.Done():
		n.c.t.Fatalf("member %s is not ready", n.name)
	}
}

// awaitPublished waits until n knows the client URLs of all members.
func (n *node) awaitPublished() {
	n.c.t.Helper()
	n.c.eventually(func() bool {
		return !slices.ContainsFunc(n.Members(), func(i member.Info) bool { return len(i.ClientURLs) == 0 })
	}, "a member did not publish its client URLs")
}

// close stops a member cleanly, if it is running.
func (n *node) close() {
	n.c.t.Helper()
	if n.Member == nil {
		if n.listener != nil {
			_ = n.listener.Close()
		}
		return
	}
	require.NoError(n.c.t, n.Close())
	n.Member = nil
	n.listener = nil
}

// eventually waits until ok returns true.
func (c *cluster) eventually(ok func() bool, what string) {
	c.t.Helper()
	require.Eventually(c.t, ok, testTimeout, 5*time.Millisecond, what)
}

// leader waits until the running members agree on a leader, and returns it.
func (c *cluster) leader() *node {
	c.t.Helper()
	var leader *node
	c.eventually(func() bool {
		leader = nil
		var id uint64
		for _, n := range c.nodes {
			if n.Member == nil || n.Err() != nil {
				continue
			}
			if l := n.Leader(); l == 0 || (id != 0 && l != id) {
				return false
			}
			id = n.Leader()
		}
		for _, n := range c.nodes {
			if n.Member != nil && n.Err() == nil && n.id() == id {
				leader = n
			}
		}
		return leader != nil
	}, "the members do not agree on a leader")
	return leader
}

func (n *node) id() uint64 { return n.Status().MemberID }

// do repeats an idempotent request until its outcome is known.
func (n *node) do(op evaluate.Op) evaluate.Result {
	n.c.t.Helper()
	var res evaluate.Result
	n.c.eventually(func() bool {
		var err error
		res, err = n.Do(n.c.t.Context(), op, evaluate.TableVersion{})
		if err != nil && !errors.Is(err, group.ErrLeaderChanged) && !errors.Is(err, group.ErrTimeout) {
			require.NoError(n.c.t, err, n.name)
		}
		return err == nil
	}, "a request is not answered")
	return res
}

func (n *node) put(key, value string) int64 {
	n.c.t.Helper()
	return n.do(&evaluate.Put{Key: []byte(key), Value: []byte(value)}).Revision
}

// get reads a key linearizably.
func (n *node) get(key string) string {
	n.c.t.Helper()
	res, err := n.Read(n.c.t.Context(), &evaluate.Range{Key: []byte(key)}, false, evaluate.TableVersion{})
	require.NoError(n.c.t, err, n.name)
	if len(res.KVs) == 0 {
		return ""
	}
	return string(res.KVs[0].Value)
}

// requireSameData waits until the running members have the same data, and returns its hash.
func (c *cluster) requireSameData() uint32 {
	c.t.Helper()
	var hash uint32
	var revision int64
	for _, n := range c.nodes {
		if n.Member == nil || n.Err() != nil {
			continue
		}
		rev, err := n.ReadIndex(c.t.Context())
		require.NoError(c.t, err)
		if revision == 0 {
			revision = rev
		}
		got, err := n.HashKV(c.t.Context(), revision)
		require.NoError(c.t, err)
		if hash == 0 {
			hash = got.Hash
		}
		require.Equal(c.t, hash, got.Hash, n.name)
	}
	return hash
}

// TestClusterWrites writes through every member to every group, and reads each write on another member.
func TestClusterWrites(t *testing.T) { simulate(t, testClusterWrites) }

func testClusterWrites(t *testing.T) {
	c := newCluster(t, 3, nil)
	last := int64(1)
	for round := range 3 {
		for i, n := range c.nodes {
			for _, key := range groupKeys {
				value := fmt.Sprintf("%s%d", n.name, round)
				rev := n.put(key, value)
				require.Greater(t, rev, last)
				last = rev
				// The write is visible to any read on the member that answered it, and to a linearizable read on
				// any member.
				res, err := n.Read(t.Context(), &evaluate.Range{Key: []byte(key)}, true, evaluate.TableVersion{})
				require.NoError(t, err)
				require.Equal(t, value, string(res.KVs[0].Value))
				require.Equal(t, value, c.nodes[(i+1)%3].get(key))
			}
		}
	}
	// A transaction over several groups has one revision.
	var ops []evaluate.Op
	for _, key := range groupKeys {
		ops = append(ops, &evaluate.Put{Key: []byte(key), Value: []byte("all")})
	}
	res := c.nodes[1].do(&evaluate.Txn{Success: ops})
	for _, n := range c.nodes {
		got, err := n.Read(t.Context(), &evaluate.Range{Key: []byte{0}, End: []byte{0}}, false, evaluate.TableVersion{})
		require.NoError(t, err)
		require.Len(t, got.KVs, 4)
		for _, kv := range got.KVs {
			require.Equal(t, "all", string(kv.Value))
			require.Equal(t, res.Revision, kv.ModRevision)
		}
	}
	c.requireSameData()
	// All members publish the same events in the same order.
	for _, n := range c.nodes {
		c.eventually(func() bool { return n.sink.lastRevision() >= res.Revision }, "a member did not publish the transaction")
	}
	want := c.nodes[0].sink.eventsFrom(2)
	require.GreaterOrEqual(t, len(want), 3*3*4+4)
	for _, n := range c.nodes[1:] {
		require.Equal(t, want, n.sink.eventsFrom(2))
	}
}

// TestClusterMembers: every member knows the others, with their names and URLs.
func TestClusterMembers(t *testing.T) { simulate(t, testClusterMembers) }

func testClusterMembers(t *testing.T) {
	c := newCluster(t, 3, nil)
	for _, n := range c.nodes {
		n.awaitPublished()
		members := n.Members()
		require.Len(t, members, 3)
		for _, m := range members {
			i := slices.IndexFunc(c.nodes, func(n *node) bool { return n.name == m.Name })
			require.GreaterOrEqual(t, i, 0)
			require.Equal(t, []string{c.nodes[i].url}, m.PeerURLs)
			require.Equal(t, []string{"http://client-of-" + m.Name + ":1"}, m.ClientURLs)
			require.Equal(t, c.nodes[i].id(), m.ID)
			require.False(t, m.IsLearner)
		}
		require.Equal(t, c.nodes[0].Status().ClusterID, n.Status().ClusterID)
		require.Equal(t, c.nodes[0].Members(), members)
	}
}

// TestLinearizableMembers checks that LinearizableMembers includes all acknowledged changes, even on a member that has
// not applied them yet.
func TestLinearizableMembers(t *testing.T) { simulate(t, testLinearizableMembers) }

func testLinearizableMembers(t *testing.T) {
	c := newCluster(t, 3, nil)
	leader := c.leader()
	for i := range 20 {
		info, _, err := leader.MemberAdd(t.Context(), []string{fmt.Sprintf("http://127.0.0.1:%d", 1+i)}, true)
		require.NoError(t, err)
		for j, n := range c.nodes {
			members, err := n.LinearizableMembers(t.Context())
			require.NoError(t, err)
			require.True(t, slices.ContainsFunc(members, func(m member.Info) bool {
				return m.ID == info.ID && m.IsLearner
			}), "member %d does not have addition %d", j, i)
		}
		_, err = leader.MemberRemove(t.Context(), info.ID)
		require.NoError(t, err)
		for j, n := range c.nodes {
			members, err := n.LinearizableMembers(t.Context())
			require.NoError(t, err)
			require.Len(t, members, 3, "member %d does not have removal %d", j, i)
		}
	}
}

// TestClusterLeases grants a lease, attaches keys to it, renews it and revokes it, using different members.
func TestClusterLeases(t *testing.T) { simulate(t, testClusterLeases) }

func testClusterLeases(t *testing.T) {
	c := newCluster(t, 3, withStableLeader)
	a := c.nodes[0]
	b := c.nodes[1]
	d := c.nodes[2]
	a.do(&evaluate.LeaseGrant{ID: 7, TTL: 600})
	for i, key := range groupKeys {
		c.nodes[i%3].do(&evaluate.Put{Key: []byte(key), Value: []byte("x"), Lease: 7})
	}
	for _, n := range c.nodes {
		ttl, err := n.LeaseRenew(t.Context(), 7)
		require.NoError(t, err)
		require.EqualValues(t, 600, ttl)
		info, err := n.LeaseTimeToLive(t.Context(), 7, true)
		require.NoError(t, err)
		require.EqualValues(t, 600, info.GrantedTTL)
		var keys []string
		for _, k := range info.Keys {
			keys = append(keys, string(k))
		}
		require.ElementsMatch(t, groupKeys, keys)
		ids, err := n.Leases(t.Context())
		require.NoError(t, err)
		require.Equal(t, []int64{7}, ids)
	}
	rev := b.do(&evaluate.LeaseRevoke{ID: 7}).Revision
	for _, key := range groupKeys {
		require.Empty(t, d.get(key))
	}
	c.eventually(func() bool { return d.sink.lastRevision() >= rev }, "the revocation was not published")
	var deleted []string
	for _, e := range d.sink.eventsFrom(rev) {
		deleted = append(deleted, e[strings.Index(e, "DELETE"):])
		require.True(t, strings.HasPrefix(e, fmt.Sprint(rev)), "at one revision: %s", e)
	}
	require.Len(t, deleted, 4)
	_, err := d.LeaseRenew(t.Context(), 7)
	require.Error(t, err)
}

// TestMoveLeaderDuringWrites moves the sequencer from member to member, while clients write to all members. No
// acknowledged write is lost, and no revision is used twice.
func TestMoveLeaderDuringWrites(t *testing.T) {
	c := newCluster(t, 3, withStableLeader)
	stop := make(chan struct{})
	var mu sync.Mutex // guards the maps
	acknowledged := map[string]string{}
	owner := map[int64]string{}
	var callers sync.WaitGroup
	for i, n := range c.nodes {
		callers.Go(func() {
			for k := 0; ; k++ {
				select {
				case <-stop:
					return
				default:
				}
				key := fmt.Sprintf("%s/%s%d", groupKeys[k%4], n.name, k%20)
				value := fmt.Sprint(i, k)
				res, err := n.Do(t.Context(), &evaluate.Put{Key: []byte(key), Value: []byte(value)}, evaluate.TableVersion{})
				mu.Lock()
				if err != nil {
					t.Errorf("%s: %v", n.name, err) // Not even a leader change may fail a write.
				} else {
					if other := owner[res.Revision]; other != "" {
						t.Errorf("revision %d for %s and %s", res.Revision, other, value)
					}
					owner[res.Revision] = value
					acknowledged[key] = value
				}
				mu.Unlock()
			}
		})
	}
	for round := range 6 {
		leader := c.leader()
		to := c.nodes[(slices.Index(c.nodes, leader)+1+round%2)%3]
		require.NoError(t, leader.MoveLeader(t.Context(), to.id()))
		c.eventually(func() bool { return c.leader() == to }, "the leadership did not move")
		before := to.put("moved", fmt.Sprint(round))
		c.eventually(func() bool { return to.Revision() > before+20 }, "the writers make no progress")
	}
	close(stop)
	callers.Wait()
	for key, value := range acknowledged {
		require.Equal(t, value, c.nodes[0].get(key))
	}
	require.Greater(t, len(owner), 100)
	c.requireSameData()
}

// TestMemberJoins adds a learner, and promotes it once it has caught up. The test then removes one founder, and
// after that the leader. Each removed member must stop by itself.
func TestMemberJoins(t *testing.T) { simulate(t, testMemberJoins) }

func testMemberJoins(t *testing.T) {
	c := newCluster(t, 3, withStableLeader)
	for i := range 20 {
		c.nodes[i%3].put(fmt.Sprintf("%s/%d", groupKeys[i%4], i), "before")
	}
	added := c.add(true)
	info, members, err := c.nodes[0].MemberAdd(t.Context(), []string{added.url}, true)
	require.NoError(t, err)
	require.Len(t, members, 4)
	require.True(t, info.IsLearner)
	for _, refused := range []struct {
		urls    []string
		learner bool
		want    error
	}{
		{[]string{"http://127.0.0.1:1", added.url}, false, member.ErrPeerURLExists},
		{[]string{"http://127.0.0.1:1"}, true, member.ErrTooManyLearners},
	} {
		_, _, err := c.nodes[1].MemberAdd(t.Context(), refused.urls, refused.learner)
		require.ErrorIs(t, err, refused.want)
	}
	_, err = c.nodes[1].MemberPromote(t.Context(), info.ID)
	require.ErrorIs(t, err, member.ErrLearnerNotReady)
	_, err = c.nodes[1].MemberPromote(t.Context(), c.nodes[0].id())
	require.ErrorIs(t, err, member.ErrNotLearner)
	_, err = c.nodes[1].MemberRemove(t.Context(), 4711)
	require.ErrorIs(t, err, member.ErrMemberNotFound)

	c.open(added)
	require.Equal(t, info.ID, added.id())
	require.True(t, added.IsLearner())
	require.Equal(t, "before", added.get("/registry/pods/p/2"))
	added.put("/registry/pods/of-learner", "x")
	require.Equal(t, "x", c.nodes[0].get("/registry/pods/of-learner"))
	c.requireSameData()
	_, err = c.nodes[2].MemberPromote(t.Context(), info.ID)
	require.NoError(t, err)
	c.eventually(func() bool { return !added.IsLearner() }, "the learner did not apply its promotion")

	gone := c.nodes[1]
	left, err := c.nodes[0].MemberRemove(t.Context(), gone.id())
	require.NoError(t, err)
	require.Len(t, left, 3)
	c.awaitRemoved(gone)
	added.put("after", "1")

	leader := c.leader()
	_, err = added.MemberRemove(t.Context(), leader.id())
	require.NoError(t, err)
	c.awaitRemoved(leader)
	for _, n := range c.nodes {
		if n.Member == nil {
			continue
		}
		require.Equal(t, fmt.Sprint("after", n.name), fmt.Sprint("after", func() string {
			n.put("after", n.name)
			return n.get("after")
		}()))
		require.Len(t, n.Members(), 2)
		require.NotEqual(t, leader.name, n.name)
	}
	c.requireSameData()

	// A removed member cannot come back.
	require.NoError(t, gone.open())
	c.awaitRemoved(gone)
}

// TestMemberRemovesItself checks that a member reports success for its own removal, even though the removal stops it.
func TestMemberRemovesItself(t *testing.T) { simulate(t, testMemberRemovesItself) }

func testMemberRemovesItself(t *testing.T) {
	c := newCluster(t, 3, withStableLeader)
	for size := 2; size > 0; size-- {
		leader := c.leader()
		left, err := leader.MemberRemove(t.Context(), leader.id())
		require.NoError(t, err)
		require.Len(t, left, size)
		c.awaitRemoved(leader)
	}
}

// awaitRemoved waits for the removed member n to stop, and then closes n.
func (c *cluster) awaitRemoved(n *node) {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), testTimeout)
	defer cancel()
	select {
	case err := <-n.failed:
		require.ErrorIs(c.t, err, member.ErrRemoved)
	case <-ctx.Done():
		c.t.Fatalf("member %s did not stop", n.name)
	}
	require.ErrorIs(c.t, n.Err(), member.ErrRemoved)
	_, err := n.Do(c.t.Context(), &evaluate.Put{Key: []byte("k")}, evaluate.TableVersion{})
	require.ErrorIs(c.t, err, group.ErrStopped)
	_, err = n.Read(c.t.Context(), &evaluate.Range{Key: []byte("k")}, false, evaluate.TableVersion{})
	require.ErrorIs(c.t, err, group.ErrStopped)
	n.close()
}

// TestMemberUpdate changes a member's peer URLs.
func TestMemberUpdate(t *testing.T) { simulate(t, testMemberUpdate) }

func testMemberUpdate(t *testing.T) {
	c := newCluster(t, 3, nil)
	n := c.nodes[2]
	n.close()
	l, err := listenAnywhere()
	require.NoError(t, err)
	url := "http://" + l.Addr().String()
	_, err = c.nodes[0].MemberUpdate(t.Context(), 4711, []string{c.nodes[0].url})
	require.ErrorIs(t, err, member.ErrMemberNotFound)
	id := c.nodes[0].Members()[slices.IndexFunc(c.nodes[0].Members(), func(i member.Info) bool { return i.Name == n.name })].ID
	_, err = c.nodes[0].MemberUpdate(t.Context(), id, []string{c.nodes[0].url})
	require.ErrorIs(t, err, member.ErrPeerURLExists)
	members, err := c.nodes[0].MemberUpdate(t.Context(), id, []string{url})
	require.NoError(t, err)
	require.True(t, slices.ContainsFunc(members, func(i member.Info) bool {
		return i.ID == id && i.Name == n.name && slices.Equal(i.PeerURLs, []string{url}) && len(i.ClientURLs) == 1
	}))
	// The other members must reach the updated member at its new address.
	n.listener = l
	n.addr = l.Addr().String()
	c.open(n)
	require.NotZero(t, n.put("k", "v"))
	require.Equal(t, "v", n.get("k"))
}

// TestClusterRestarts stops all members and starts them again, more than once.
func TestClusterRestarts(t *testing.T) { simulate(t, testClusterRestarts) }

func testClusterRestarts(t *testing.T) {
	c := newCluster(t, 3, withStableLeader)
	for i := range 40 {
		c.nodes[i%3].put(fmt.Sprintf("%s/%d", groupKeys[i%4], i%7), fmt.Sprint(i))
	}
	c.nodes[0].do(&evaluate.LeaseGrant{ID: 7, TTL: 600})
	c.nodes[0].do(&evaluate.Put{Key: []byte(groupKeys[0]), Lease: 7})
	revision := c.nodes[1].do(&evaluate.Compact{Revision: 20}).Revision
	for range 2 {
		hash := c.requireSameData()
		for _, n := range c.nodes {
			n.close()
		}
		c.open(c.nodes...)
		require.Equal(t, hash, c.requireSameData())
		for _, n := range c.nodes {
			rev, err := n.ReadIndex(t.Context())
			require.NoError(t, err)
			require.Equal(t, revision, rev)
			c.eventually(func() bool { return n.Compacted() == 20 }, "the compaction is lost")
			_, err = n.Read(t.Context(), &evaluate.Range{Key: []byte("k"), Revision: 19}, false, evaluate.TableVersion{})
			require.ErrorIs(t, err, mvcc.ErrCompacted)
			info, err := n.LeaseTimeToLive(t.Context(), 7, true)
			require.NoError(t, err)
			require.Len(t, info.Keys, 1)
		}
	}
	require.Equal(t, revision+1, c.nodes[2].put("k", "v"))
}

// TestMinority: without a quorum no write is acknowledged, and serializable reads still succeed.
func TestMinority(t *testing.T) { simulate(t, testMinority) }

func testMinority(t *testing.T) {
	c := newCluster(t, 3, nil)
	c.nodes[0].put("k", "1")
	require.Equal(t, "1", c.nodes[2].get("k"))
	c.nodes[0].close()
	c.nodes[1].close()
	n := c.nodes[2]
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
	defer cancel()
	_, err := n.Do(ctx, &evaluate.Put{Key: []byte("k"), Value: []byte("2")}, evaluate.TableVersion{})
	require.Error(t, err)
	_, err = n.Read(ctx, &evaluate.Range{Key: []byte("k")}, false, evaluate.TableVersion{})
	require.Error(t, err)
	res, err := n.Read(t.Context(), &evaluate.Range{Key: []byte("k")}, true, evaluate.TableVersion{})
	require.NoError(t, err)
	require.Equal(t, "1", string(res.KVs[0].Value))
	// Restore the quorum. The write that failed above may still take effect.
	c.open(c.nodes[0])
	require.Contains(t, []string{"1", "2"}, n.get("k"))
	n.put("k", "3")
	require.Equal(t, "3", c.nodes[0].get("k"))
}

// TestLaggingMember truncates the logs while a member is down. The member then receives snapshots, and its
// watchers are notified that they have missed events.
func TestLaggingMember(t *testing.T) { simulate(t, testLaggingMember) }

func testLaggingMember(t *testing.T) {
	c := newCluster(t, 3, func(cfg *member.Config) {
		withStableLeader(cfg)
		cfg.CatchUpEntries = 5
		cfg.MemTableBytes = 64 << 10
	})
	lags := c.nodes[2]
	for i := range 8 {
		c.nodes[0].put(fmt.Sprintf("%s/%d", groupKeys[i%4], i), "before")
	}
	c.nodes[0].do(&evaluate.LeaseGrant{ID: 7, TTL: 600})
	c.requireSameData()
	lags.close()
	// Delete the keys that the stopped member still holds, to check that the snapshot removes them.
	c.nodes[0].do(&evaluate.DeleteRange{Key: []byte{0}, End: []byte{0}})
	c.nodes[0].do(&evaluate.LeaseRevoke{ID: 7})
	c.nodes[1].do(&evaluate.LeaseGrant{ID: 8, TTL: 600})
	c.nodes[1].do(&evaluate.Put{Key: []byte(groupKeys[2]), Lease: 8})
	big := strings.Repeat("x", 10<<10)
	for i := range 200 {
		c.nodes[i%2].put(fmt.Sprintf("%s/new%d", groupKeys[i%4], i%40), big)
	}
	last := c.nodes[0].do(&evaluate.Compact{Revision: c.nodes[0].Revision() - 50}).Revision
	c.open(lags)
	c.eventually(func() bool { return lags.Closed() >= last }, "the member does not catch up")
	require.Positive(t, lags.log.count("receiving a snapshot"), "the logs were not truncated")
	c.eventually(func() bool { return lags.sink.restores() > 0 }, "the watchers were not notified of the snapshot")
	c.requireSameData()
	for i := range 8 {
		require.Empty(t, lags.get(fmt.Sprintf("%s/%d", groupKeys[i%4], i)))
	}
	ids, err := lags.Leases(t.Context())
	require.NoError(t, err)
	require.Equal(t, []int64{8}, ids)
	require.Equal(t, c.nodes[0].Compacted(), lags.Compacted())
	require.Len(t, lags.Members(), 3)

	// The member has fully recovered, and can become the sequencer.
	c.eventually(func() bool { return c.leader().MoveLeader(t.Context(), lags.id()) == nil }, "the leadership did not move")
	rev := lags.put(groupKeys[2], "of the one that lagged")
	require.Equal(t, "of the one that lagged", c.nodes[0].get(groupKeys[2]))
	c.eventually(func() bool { return len(lags.sink.eventsFrom(rev)) == 1 }, "the put was not published")
}

// TestRoutesAreChecked: a member refuses a data directory or a cluster whose routes differ from its own.
func TestRoutesAreChecked(t *testing.T) { simulate(t, testRoutesAreChecked) }

func testRoutesAreChecked(t *testing.T) {
	c := newCluster(t, 1, nil)
	c.nodes[0].put("/registry/pods/p", "x")
	added := c.add(true)
	_, _, err := c.nodes[0].MemberAdd(t.Context(), []string{added.url}, true)
	require.NoError(t, err)
	ours := c.routes
	c.routes = route.CoreOnly()
	added.requireOpenFails("--resource-groups or --etcd-prefix does not match the cluster: the cluster assigns keys to raft groups as")
	c.routes = ours
	c.open(added)
	require.Equal(t, "x", added.get("/registry/pods/p"))
	require.Equal(t, c.nodes[0].Status().ClusterID, added.Status().ClusterID)

	other, err := route.Parse("pods#pods", "/registry")
	require.NoError(t, err)
	for _, n := range c.nodes {
		n.close()
	}
	for _, routes := range []*route.Table{other, route.CoreOnly()} {
		c.routes = routes
		for _, n := range c.nodes {
			n.requireOpenFails("was created with a different --resource-groups or --etcd-prefix (stored: ")
		}
	}
	c.routes = ours
	c.open(c.nodes[0])
	require.Equal(t, "x", c.nodes[0].get("/registry/pods/p"))
}

// TestJoinIsRefused: a joining member must have been added, and must list exactly the cluster's members.
func TestJoinIsRefused(t *testing.T) { simulate(t, testJoinIsRefused) }

func testJoinIsRefused(t *testing.T) {
	c := newCluster(t, 1, nil)
	added := c.add(true)
	added.requireOpenFails("the cluster has no member with the peer URLs [" + added.url +
		"]: add this member first (etcdctl member add b --peer-urls=...)")
	_, _, err := c.nodes[0].MemberAdd(t.Context(), []string{added.url}, true)
	require.NoError(t, err)
	stranger := c.add(true)
	added.requireOpenFails("--initial-cluster lists a member that is not in the cluster")
	c.nodes = c.nodes[:2]
	_ = stranger.listener.Close()
	first := c.nodes[0]
	c.nodes = c.nodes[1:]
	added.requireOpenFails("requires other members in --initial-cluster")
	c.nodes = []*node{{name: "x", url: "http://127.0.0.1:1"}, added}
	added.requireOpenFails("cannot join the cluster: cannot reach its members")
	c.nodes = []*node{first, added}
	c.open(added)

	// A member that has already served clients cannot rejoin after losing its data.
	first.awaitPublished()
	added.close()
	added.fs = engine.NewMem()
	added.requireOpenFails("has already been bootstrapped, but has lost its data")
}

// The last voter cannot be removed, even if there are learners and LaxReconfig is set.
func TestLastVoterCannotBeRemoved(t *testing.T) { simulate(t, testLastVoterCannotBeRemoved) }

func testLastVoterCannotBeRemoved(t *testing.T) {
	c := newCluster(t, 1, func(cfg *member.Config) { cfg.LaxReconfig = true })
	added := c.add(true)
	_, _, err := c.nodes[0].MemberAdd(t.Context(), []string{added.url}, true)
	require.NoError(t, err)
	_, err = c.nodes[0].MemberRemove(t.Context(), c.nodes[0].id())
	require.ErrorIs(t, err, member.ErrNotEnoughStarted)
	c.open(added)
	_, err = added.MemberRemove(t.Context(), c.nodes[0].id())
	require.ErrorIs(t, err, member.ErrNotEnoughStarted)
	_, err = added.MemberRemove(t.Context(), added.id())
	require.NoError(t, err)
	c.awaitRemoved(added)
	c.nodes[0].put("k", "v")
}

// TestPromoteWithSpreadLeaders: each group's leader is asked whether a learner is in sync.
func TestPromoteWithSpreadLeaders(t *testing.T) { simulate(t, testPromoteWithSpreadLeaders) }

func testPromoteWithSpreadLeaders(t *testing.T) {
	c := newCluster(t, 3, func(cfg *member.Config) { cfg.SpreadLeaders = true })
	for i := range 20 {
		c.nodes[i%3].put(fmt.Sprintf("%s/%d", groupKeys[i%4], i), "x")
	}
	added := c.add(true)
	info, _, err := c.nodes[0].MemberAdd(t.Context(), []string{added.url}, true)
	require.NoError(t, err)
	_, err = c.nodes[0].MemberPromote(t.Context(), info.ID)
	require.ErrorIs(t, err, member.ErrLearnerNotReady)
	// No leader must move after the learner is ready, because a new one does not know its progress at first.
	c.eventually(func() bool {
		leaders := c.nodes[0].GroupLeaders()
		slices.Sort(leaders)
		return leaders[0] != 0 && len(slices.Compact(leaders)) == 3 && c.nodes[0].LeadersArePlaced()
	}, "the leaders are not spread over the members")
	c.open(added)
	_, err = c.nodes[1].MemberPromote(t.Context(), info.ID)
	require.NoError(t, err)
	c.requireSameData()
}
