//go:build linux

package overload

import (
	"context"
	"crypto/rand"
	"flag"
	"fmt"
	"os"
	"regexp"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/testing/etcdclient"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

var watchersFlag = flag.Int("watchers", 1500, "size of a crowd of watchers")

const (
	crowdPrefix     = "/registry/endpointslices/"
	bystanderPrefix = "/registry/secrets/"
	// The bystander's objects are large enough to need a claim.
	bystanderKeys  = 10
	bystanderBytes = 100_000
)

// A watcherCrowd describes what the watchers of a crowd have missed.
type watcherCrowd struct {
	name                string
	changes, valueBytes int
	// isOld is set if the events have left the member's memory.
	isOld bool
	// isLive is set if the changes happen after the watches have begun.
	isLive bool
	prevKV bool
	isJSON bool
}

// Each watcher has a connection, and reads 64 KiB a second or nothing. The kernel must not kill the member, and a client
// that behaves like kube-apiserver must be served.
func TestCrowdsOfWatchersFitTheMemory(t *testing.T) {
	if testing.Short() {
		t.Skip("not in -short")
	}
	for _, crowd := range []watcherCrowd{
		{name: "recent", changes: 1000, valueBytes: 2000},
		{name: "recent with prev_kv", changes: 1000, valueBytes: 1500, prevKV: true},
		{name: "recent as JSON", changes: 1000, valueBytes: 2000, isJSON: true},
		{name: "live", changes: 50, valueBytes: 30_000, isLive: true},
		{name: "old", changes: 1000, valueBytes: 2000, isOld: true},
		{name: "old and large with prev_kv", changes: 40, valueBytes: 500_000, isOld: true, prevKV: true},
	} {
		t.Run(crowd.name, func(t *testing.T) {
			program := server.WithMemoryLimit(t, *limitFlag, server.PebbledashOnly(t).Path)
			members := server.RunCluster(t, server.Config{Binary: program}, 1)
			c := &cluster{members: members, url: members[0].Endpoint()}
			c.client = etcdclient.New(t, clientv3.Config{}, c.url)
			c.tryWatchers(t, crowd)
		})
	}
}

// change writes random values to ten keys in turn, and returns the first revision.
func (c *cluster) change(t *testing.T, prefix string, changes, valueBytes int) (first int64) {
	t.Helper()
	value := make([]byte, valueBytes)
	for i := range changes {
		_, _ = rand.Read(value)
		r, err := c.client.Put(t.Context(), fmt.Sprint(prefix, "default/", i%bystanderKeys), string(value))
		require.NoError(t, err)
		if i == 0 {
			first = r.Header.Revision
		}
	}
	return first
}

func (c *cluster) tryWatchers(t *testing.T, crowd watcherCrowd) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), hangTimeout)
	defer cancel()
	bystanderFrom := c.change(t, bystanderPrefix, bystanderKeys, bystanderBytes)
	if !crowd.isLive {
		c.change(t, crowdPrefix, crowd.changes, crowd.valueBytes)
	}
	if crowd.isOld {
		c.change(t, crowdPrefix, 30, 500_000)
	}
	r := request{path: pb.Watch_Watch_FullMethodName, message: &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{
		CreateRequest: &pb.WatchCreateRequest{
			Key: []byte(crowdPrefix), RangeEnd: []byte(clientv3.GetPrefixRangeEnd(crowdPrefix)),
			StartRevision: bystanderFrom, PrevKv: crowd.prevKV,
		},
	}}}
	if crowd.isJSON {
		r.path = "/v3/watch"
	}
	body, err := r.encode()
	require.NoError(t, err)

	crowded, leave := context.WithCancel(ctx)
	var clients sync.WaitGroup
	defer clients.Wait()
	defer leave()
	clients.Go(func() { c.renewLeases(crowded, t) })
	for i := range *watchersFlag {
		clients.Go(func() {
			pauses := [...]time.Duration{time.Second, time.Second, time.Hour}
			// As etcd's client does, resume a watch that the member has ended.
			for crowded.Err() == nil {
				_ = r.send(crowded, c.url, body, pauses[i%len(pauses)])
				select {
				case <-clock.Real{}.After(time.Second):
				case <-crowded.Done():
				}
			}
		})
	}
	if crowd.isLive {
		c.change(t, crowdPrefix, crowd.changes, crowd.valueBytes)
	}
	var rounds []time.Duration
	for began := (clock.Real{}).Now(); (clock.Real{}).Since(began) < 3**crowdFlag; {
		rounds = append(rounds, c.actAsBystander(ctx, t, bystanderFrom))
		// The crowd itself may wait for large events. Those follow the old ones, and JSON makes the others large.
		if !crowd.isOld && !crowd.isJSON {
			metrics, err := server.Fetch(ctx, nil, c.url+"/metrics")
			require.NoError(t, err)
			require.Contains(t, metrics, "\npebbledash_gateway_request_memory_waiters 0\n", "somebody waits for memory")
		}
		<-clock.Real{}.After(100 * time.Millisecond)
	}
	leave()
	clients.Wait()
	waitForMemory(ctx, t, c.members[0])
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", c.members[0].Pid()))
	require.NoError(t, err)
	slices.Sort(rounds)
	t.Logf("%d rounds of the bystander: median %v, slowest %v; %s",
		len(rounds), rounds[len(rounds)/2], rounds[len(rounds)-1], regexp.MustCompile(`VmHWM:.*`).Find(status))
}

// actAsBystander reads an object, lists its resource, and resumes a watch. It returns how long that took.
func (c *cluster) actAsBystander(ctx context.Context, t *testing.T, from int64) time.Duration {
	t.Helper()
	ctx, cancel := context.WithTimeout(ctx, time.Minute) // The crowd stays for longer.
	defer cancel()
	began := clock.Real{}.Now()
	_, err := c.client.Get(ctx, bystanderPrefix+"default/0")
	require.NoError(t, err, "the bystander's read")
	list, err := c.client.Get(ctx, bystanderPrefix, clientv3.WithPrefix())
	require.NoError(t, err, "the bystander's list")
	require.Len(t, list.Kvs, bystanderKeys)
	events := c.client.Watch(ctx, bystanderPrefix, clientv3.WithPrefix(), clientv3.WithRev(from), clientv3.WithPrevKV())
	for seen := 0; seen < bystanderKeys; {
		r, isOpen := <-events
		require.True(t, isOpen, "the bystander's watch is not served")
		require.NoError(t, r.Err())
		seen += len(r.Events)
	}
	return clock.Real{}.Since(began)
}
