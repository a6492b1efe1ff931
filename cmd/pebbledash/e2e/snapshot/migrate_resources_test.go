package snapshot

import (
	"context"
	"fmt"
	"maps"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

const (
	eventKeys = "/registry/events/"
	leaseKeys = "/registry/leases/"
	nodeKeys  = "/registry/minions/"
)

// startOne starts a cluster of one member, and returns its URL and a client.
func startOne(t *testing.T, binary string, args ...string) (string, *clientv3.Client) {
	t.Helper()
	urls := newMemberURLs(t, 1)
	s, err := launch(t.Context(), binary, filepath.Join(t.TempDir(), "data"), urls, 0, args...)
	require.NoError(t, err)
	t.Cleanup(func() { server.End(t, s) })
	return urls[0].client, client(t, urls[0].client, "")
}

// newMove is like newMigration, with more flags.
func newMove(t *testing.T, b binaries, from, to string, flags ...string) *migration {
	t.Helper()
	m := newMigration(t, b, from, to)
	m.flags = append(m.flags, flags...)
	return m
}

func (m *migration) mustFinish() string {
	m.t.Helper()
	out, err := m.finish()
	require.NoError(m.t, err, out)
	return out
}

func (m *migration) requireRefusal(text string, args ...string) {
	m.t.Helper()
	out, err := m.try(slices.Concat(args, m.flags)...)
	require.Error(m.t, err, out)
	require.Contains(m.t, out, text)
}

func awaitExit(t *testing.T, ended <-chan error) (err error) {
	t.Helper()
	select {
	case err = <-ended:
	case <-clock.Real{}.After(testTimeout):
		t.Fatal("the command is still running")
	}
	return err
}

// putMany writes n keys below a prefix.
func putMany(t *testing.T, c *clientv3.Client, prefix string, n int, value string, options ...clientv3.OpOption) {
	t.Helper()
	var ops []clientv3.Op
	for i := range n {
		ops = append(ops, clientv3.OpPut(fmt.Sprint(prefix, i), value, options...))
	}
	for chunk := range slices.Chunk(ops, 100) {
		do(t, c, clientv3.OpTxn(nil, chunk, nil))
	}
}

func valuesBelow(t *testing.T, c *clientv3.Client, prefix string) map[string]string {
	t.Helper()
	r, err := c.Get(t.Context(), prefix, clientv3.WithPrefix())
	require.NoError(t, err)
	all := map[string]string{}
	for _, kv := range r.Kvs {
		all[string(kv.Key)] = string(kv.Value)
	}
	return all
}

// TestMoveIntoServingCluster moves resources through a follower, beside the clients of both clusters.
func TestMoveIntoServingCluster(t *testing.T) {
	t.Parallel()
	b := findBinaries(t)
	for name, binary := range map[string]string{"etcd": b.etcd, "pebbledash": b.pebbledash} {
		t.Run(name, func(t *testing.T) { testMoveIntoServingCluster(t, b, binary) })
	}
}

func testMoveIntoServingCluster(t *testing.T, b binaries, binary string) {
	t.Helper()
	ctx := t.Context()
	from, source := startOne(t, binary)
	to := newMemberURLs(t, 3)
	startNew(t, b.pebbledash, to)
	moveLeaderTo(t, to, 0)
	dst := client(t, to[2].client, "")
	// Both clusters have a lease with this ID.
	const id = 7
	for c, ttl := range map[*clientv3.Client]int64{source: 3600, dst: 86400} {
		_, err := clientv3.RetryLeaseClient(c).LeaseGrant(ctx, &pb.LeaseGrantRequest{ID: id, TTL: ttl})
		require.NoError(t, err)
	}
	do(t, dst, clientv3.OpPut("/other/leased", "theirs", clientv3.WithLease(id)))
	first := revisionOf(t, dst)
	addUsers(t, dst)
	dst = client(t, to[2].client, "root")
	watch := dst.Watch(ctx, "/other/", clientv3.WithPrefix(), clientv3.WithRev(first+1))

	putMany(t, source, eventKeys, 250, "old", clientv3.WithLease(id))
	putMany(t, source, nodeKeys, 3, strings.Repeat("n", 400_000))
	do(t, source, clientv3.OpPut("/registry/pods/a", "stays"), clientv3.OpPut("/registry/eventsources/a", "stays"))
	for range 50 {
		do(t, source, clientv3.OpPut(eventKeys+"0", "often"))
	}
	compact(t, source, 0)

	// Other keys are written at both clusters all the time.
	var written int
	var isOver atomic.Bool
	var others sync.WaitGroup
	others.Go(func() {
		for ; !isOver.Load(); written++ {
			_, errDst := dst.Put(ctx, "/other/count", fmt.Sprint(written))
			_, errSource := source.Put(ctx, "/registry/pods/a", "stays")
			if errDst != nil || errSource != nil {
				t.Errorf("a write beside the move: %v, %v", errDst, errSource)
				return
			}
		}
	})
	stopOthers := func() { isOver.Store(true); others.Wait() }
	defer stopOthers()

	m := newMove(t, b, from, to[1].client, "--resources=ev, nodes,")
	kill, _ := m.start()
	waitForText(t, m.output, "in step at revision")
	kill()
	do(t, source, clientv3.OpDelete(eventKeys+"1"), clientv3.OpDelete(eventKeys+"99"), clientv3.OpPut(eventKeys+"2", "changed in the pause"))
	compact(t, source, 0)
	m.output += "2"
	_, ended := m.start()
	waitForText(t, m.output, "in step at revision")
	do(t, source, clientv3.OpDelete(eventKeys+"3"), clientv3.OpPut(eventKeys+"new", "followed"))
	require.Eventually(t, func() bool { return valuesBelow(t, dst, eventKeys)[eventKeys+"new"] == "followed" }, testTimeout, testTimeout/1000)
	require.Equal(t, valuesBelow(t, source, eventKeys), valuesBelow(t, dst, eventKeys))
	out, err := m.try("status", "--to="+to[0].client, "--to-user=root:"+password)
	require.NoError(t, err, out)
	require.Contains(t, out, "the move of /registry/events/ from "+from+" is not finished")

	require.Contains(t, m.mustFinish(), fmt.Sprintf("--etcd-servers-overrides='/events#%s,/nodes#%[1]s'", to[1].client))
	require.NoError(t, awaitExit(t, ended))
	stopOthers()
	want := valuesBelow(t, source, eventKeys)
	maps.Copy(want, valuesBelow(t, source, nodeKeys))
	require.Equal(t, want, valuesBelow(t, dst, "/registry/"))
	event, err := dst.Get(ctx, eventKeys+"200")
	require.NoError(t, err)
	require.Greater(t, event.Kvs[0].ModRevision, revisionOf(t, source))
	require.EqualValues(t, 1, event.Kvs[0].Version, "a key that has not changed is written once")
	moved, err := dst.TimeToLive(ctx, clientv3.LeaseID(event.Kvs[0].Lease))
	require.NoError(t, err)
	require.InDelta(t, 3000, moved.GrantedTTL, 600)

	theirs, err := dst.TimeToLive(ctx, id, clientv3.WithAttachedKeys())
	require.NoError(t, err)
	require.EqualValues(t, 86400, theirs.GrantedTTL)
	require.Equal(t, [][]byte{[]byte("/other/leased")}, theirs.Keys)
	_, err = client(t, to[0].client, "reader").Get(ctx, eventKeys+"0", clientv3.WithRev(first))
	require.NoError(t, err, "the users stay, and nothing is compacted")
	for seen := 0; seen < written; {
		r := <-watch
		require.NoError(t, r.Err())
		for _, e := range r.Events {
			require.Equal(t, fmt.Sprint(seen), string(e.Kv.Value))
			seen++
		}
	}

	// From now on the keys are kube-apiserver's. A command that is repeated leaves them alone, and reports what was missed.
	do(t, dst, clientv3.OpPut(eventKeys+"0", "live"))
	require.Contains(t, m.mustFinish(), "--etcd-servers-overrides=")
	m.requireRefusal("already finished")
	do(t, source, clientv3.OpPut(eventKeys+"0", "late"))
	m.requireRefusal("revisions lost: 1", "finish")
	do(t, source, clientv3.OpPut("/registry/pods/a", "stays"))
	compact(t, source, 0)
	m.requireRefusal("revisions lost: 1", "finish")
	require.Equal(t, "live", valuesBelow(t, dst, eventKeys)[eventKeys+"0"])
}

// TestMoveKeepsRemainingTTL checks that a key does not begin its life anew.
func TestMoveKeepsRemainingTTL(t *testing.T) {
	t.Parallel()
	b := findBinaries(t)
	from, source := startOne(t, b.etcd)
	to, dst := startOne(t, b.pebbledash)
	lease, err := source.Grant(t.Context(), 3600)
	require.NoError(t, err)
	do(t, source, clientv3.OpPut("/k8s/events/a", "", clientv3.WithLease(lease.ID)))
	require.Eventually(t, func() bool {
		r, err := source.TimeToLive(t.Context(), lease.ID)
		return err == nil && r.TTL < 3598
	}, testTimeout, testTimeout/1000)
	newMove(t, b, from, to, "--resources=events", "--etcd-prefix=k8s/").mustFinish()
	event, err := dst.Get(t.Context(), "/k8s/events/a")
	require.NoError(t, err)
	moved, err := dst.TimeToLive(t.Context(), clientv3.LeaseID(event.Kvs[0].Lease))
	require.NoError(t, err)
	require.InDelta(t, 3000, moved.GrantedTTL, 598)
}

func TestMoveIsRefused(t *testing.T) {
	t.Parallel()
	b := findBinaries(t)
	from, source := startOne(t, b.etcd)
	to, dst := startOne(t, b.pebbledash, "--quota-backend-bytes=10000000")
	putMany(t, source, leaseKeys, 3, "source")
	putMany(t, source, eventKeys, 3, "source")
	putMany(t, source, nodeKeys, 3, "source")
	move := func(flags ...string) *migration { return newMove(t, b, from, to, flags...) }

	do(t, dst, clientv3.OpPut(leaseKeys+"theirs", "client"))
	before := revisionOf(t, dst)
	move("--resources=events,leases").requireRefusal("a client has written, such as \"/registry/leases/theirs\"")
	move("--resources=events", "--etcd-prefix=/wrong").requireRefusal("has no keys below /wrong/events/", "finish")
	newMove(t, b, to, to, "--resources=events").requireRefusal("the same cluster ID")
	require.Equal(t, before, revisionOf(t, dst), "a refusal changes nothing")

	// kube-apiserver gets its override too early. Later writes of the move must not hide that.
	m := move("--resources=events")
	_, ended := m.start()
	waitForText(t, m.output, "in step at revision")
	do(t, dst, clientv3.OpPut(eventKeys+"early", "client"))
	do(t, source, clientv3.OpPut(eventKeys+"0", "changed"))
	require.Error(t, awaitExit(t, ended))
	m.requireRefusal("a client has written, such as \"/registry/events/early\"", "finish")
	require.Equal(t, "client", valuesBelow(t, dst, eventKeys)[eventKeys+"early"])

	// The write at the source comes after finish has read the keys.
	var txns atomic.Int64
	slow := relay(t, to, func(method string, _ int) bool {
		if method == "Txn" && txns.Add(1) == 2 {
			do(t, source, clientv3.OpPut(nodeKeys+"0", "late"))
		}
		return true
	})
	newMove(t, b, from, slow, "--resources=nodes").requireRefusal("clients may still be writing", "finish")
	other, otherSource := startOne(t, b.etcd)
	putMany(t, otherSource, nodeKeys, 1, "other")
	newMove(t, b, other, to, "--resources=nodes").requireRefusal("which is another cluster")

	for i := range 120 {
		do(t, source, clientv3.OpPut(fmt.Sprint("/registry/pods/", i), strings.Repeat("p", 100_000)))
	}
	move("--resources=pods").requireRefusal("low on storage quota")
	do(t, dst, clientv3.OpPut("/other/a", "the other clients still write"))

	addUsers(t, source)
	putMany(t, client(t, from, "root"), "/registry/secrets/", 1, "secret")
	move("--resources=secrets").requireRefusal("demands a login")

	old, _ := startOne(t, server.PreviousRelease(t))
	newMove(t, b, other, old, "--resources=nodes").requireRefusal("upgrade all its members")
}

// TestMergeSurvivesKills kills "migrate finish" before its first request to the destination that changes something, then before the
// second, and so on.
func TestMergeSurvivesKills(t *testing.T) {
	t.Parallel()
	b := findBinaries(t)
	from, main := startOne(t, b.etcd)
	eventsURL, events := startOne(t, b.etcd)
	to, dst := startOne(t, b.pebbledash)
	do(t, main, clientv3.OpPut("/registry/pods/a", "main"))
	putMany(t, main, eventKeys+"left-behind-", 120, "stale")
	do(t, main, clientv3.OpPut(eventKeys+"0", "stale"), clientv3.OpPut(leaseKeys+"0", "stale"))
	lease, err := events.Grant(t.Context(), 3600)
	require.NoError(t, err)
	putMany(t, events, eventKeys, 120, "event", clientv3.WithLease(lease.ID))
	for range 20 {
		do(t, events, clientv3.OpPut(leaseKeys+"0", "lease"), clientv3.OpPut("/registry/pods/b", "no override"))
	}
	sources := []int64{revisionOf(t, main), revisionOf(t, events)}
	overrides := fmt.Sprintf("--from-overrides=/events#%s, coordination.k8s.io/leases#%[1]s;", eventsURL)

	wrong, _ := startOne(t, b.etcd)
	newMove(t, b, from, to, "--from-overrides=/events#"+wrong).requireRefusal("has no keys below /registry/events/")
	m := newMove(t, b, from, to, overrides)
	kill, _ := m.start()
	waitForText(t, m.output, "in step at revision")
	kill()
	forgetful := newMove(t, b, from, to)
	forgetful.requireRefusal("repeat its --from-overrides", "finish")

	var allowed atomic.Int64
	killed := make(chan struct{}, 1)
	proxy := relay(t, to, func(method string, _ int) bool {
		if !slices.Contains([]string{"Finish", "Put", "Raise", "LeaseGrant", "Txn", "Compact"}, method) || allowed.Add(-1) >= 0 {
			return true
		}
		killed <- struct{}{}
		return false
	})
	steps := int64(0)
	for ; ; steps++ {
		allowed.Store(steps)
		ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
		var killer sync.WaitGroup
		killer.Go(func() {
			select {
			case <-killed:
				cancel()
			case <-ctx.Done():
			}
		})
		args := append([]string{"migrate", "finish"}, newMove(t, b, from, proxy, overrides).flags...)
		out, err := exec.CommandContext(ctx, b.pebbledash, args...).CombinedOutput()
		cancel()
		killer.Wait()
		if allowed.Load() >= 0 {
			require.NoError(t, err, "%s", out)
			require.Contains(t, string(out), "--etcd-servers="+proxy)
			break
		}
		require.NotContains(t, string(out), "finished")
		if steps == 1 {
			status, err := m.try("status", "--to="+to)
			require.NoError(t, err, status)
			require.Contains(t, status, "/registry/events/ is not merged in")
			forgetful.requireRefusal("repeat its --from-overrides", "finish")
		}
	}
	require.Greater(t, steps, int64(5))

	want := valuesBelow(t, events, eventKeys)
	want[leaseKeys+"0"] = "lease"
	want["/registry/pods/a"] = "main"
	require.Equal(t, want, valuesBelow(t, dst, "/registry/"))
	pod, err := dst.Get(t.Context(), "/registry/pods/a")
	require.NoError(t, err)
	require.EqualValues(t, 2, pod.Kvs[0].ModRevision)
	require.Greater(t, pod.Header.Revision, slices.Max(sources))
	r := <-dst.Watch(t.Context(), eventKeys, clientv3.WithPrefix(), clientv3.WithRev(sources[1]+1))
	require.ErrorIs(t, r.Err(), rpctypes.ErrCompacted)
	require.Equal(t, sources[0], revisionOf(t, main), "the sources are not changed")
	require.Equal(t, sources[1], revisionOf(t, events))
	do(t, main, clientv3.OpPut("/registry/pods/a", "late"))
	do(t, events, clientv3.OpPut(eventKeys+"0", "late"))
	m.requireRefusal("revisions lost: 2", "finish")
}

// TestWrongSourceIsRefused names an etcd that lacks the resource. The main etcd has no keys of it either, as is usual.
func TestWrongSourceIsRefused(t *testing.T) {
	t.Parallel()
	b := findBinaries(t)
	from, main := startOne(t, b.etcd)
	eventsURL, events := startOne(t, b.etcd)
	leasesURL, leases := startOne(t, b.etcd)
	to, dst := startOne(t, b.pebbledash, "--quota-backend-bytes=4000000")
	do(t, main, clientv3.OpPut("/registry/namespaces/kube-system", "main"))
	putMany(t, leases, leaseKeys, 3, "lease")
	for i := range 24 {
		do(t, events, clientv3.OpPut(fmt.Sprint(eventKeys, i), strings.Repeat("e", 100_000)))
	}
	merge := func(eventsURL, leasesURL string) *migration {
		return newMove(t, b, from, to, "--from-overrides=/events#"+eventsURL+",leases#"+leasesURL)
	}
	const refusal = "has no keys below " + leaseKeys
	newMove(t, b, from, to, "--resources=leases").requireRefusal(refusal, "finish")
	mirrorOnce(t, b, from, to)
	merge(leasesURL, eventsURL).requireRefusal(refusal, "finish")

	// The events exceed their built-in quota. That interrupts the merge before it has begun with the leases.
	merge(eventsURL, leasesURL).requireRefusal("pebbledash quota set group:events", "finish")
	run(t, b.pebbledash, "quota", "set", "group:events", "0", "--endpoints="+to)
	merge(eventsURL, eventsURL).requireRefusal(refusal, "finish")
	merge(eventsURL, leasesURL).mustFinish()
	require.Equal(t, valuesBelow(t, leases, leaseKeys), valuesBelow(t, dst, leaseKeys))
	require.Len(t, valuesBelow(t, dst, eventKeys), 24)
}

// TestRepeatedFinishSeesStaleCopy changes the source after a move in ways that leave no newer key.
func TestRepeatedFinishSeesStaleCopy(t *testing.T) {
	t.Parallel()
	b := findBinaries(t)
	twins := []string{"--initial-advertise-peer-urls=http://127.0.0.1:1", "--initial-cluster=m0=http://127.0.0.1:1"}
	from, source := startOne(t, b.etcd, twins...)
	to, _ := startOne(t, b.pebbledash)
	lease, err := source.Grant(t.Context(), 3600)
	require.NoError(t, err)
	putMany(t, source, nodeKeys, 2, "node")
	do(t, source, clientv3.OpPut(nodeKeys+"leased", "node", clientv3.WithLease(lease.ID)))
	m := newMove(t, b, from, to, "--resources=nodes")
	m.mustFinish()
	forgetChanges := func() {
		do(t, source, clientv3.OpPut("/registry/pods/a", "stays"))
		compact(t, source, 0)
	}

	_, err = source.Revoke(t.Context(), lease.ID)
	require.NoError(t, err)
	forgetChanges()
	m.mustFinish()
	do(t, source, clientv3.OpDelete(nodeKeys+"0"))
	forgetChanges()
	m.requireRefusal("revisions lost: 1", "finish")

	restoredURL, restored := startOne(t, b.etcd, twins...)
	putMany(t, restored, nodeKeys, 2, "other")
	newMove(t, b, restoredURL, to, "--resources=nodes").requireRefusal("was restored or emptied", "finish")
}

// TestFinishRefusesSecondCluster names two clusters in --from that their IDs do not tell apart.
func TestFinishRefusesSecondCluster(t *testing.T) {
	t.Parallel()
	b := findBinaries(t)
	twins := []string{"--initial-advertise-peer-urls=http://127.0.0.1:1", "--initial-cluster=m0=http://127.0.0.1:1"}
	from, main := startOne(t, b.etcd, twins...)
	twin, _ := startOne(t, b.etcd, twins...)
	to, _ := startOne(t, b.pebbledash)
	do(t, main, clientv3.OpPut("/registry/pods/a", "main"))
	mirrorOnce(t, b, from, to)
	newMove(t, b, from+","+twin, to).requireRefusal("lead to different clusters", "finish")
	newMove(t, b, from+","+newMemberURLs(t, 1)[0].client, to).requireRefusal("may be another cluster", "finish")
	newMove(t, b, from+","+relay(t, from, func(string, int) bool { return true }), to).mustFinish()
}
