//go:build linux

package overload

import (
	"bytes"
	"context"
	"crypto/rand"
	"flag"
	"fmt"
	"os"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/pebbledash/pebbledash/gateway/historypb"
	"github.com/pebbledash/pebbledash/gateway/searchpb"
	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/testing/etcdclient"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

var (
	limitFlag   = flag.Int("limit-mib", 512, "memory limit of a member")
	dataFlag    = flag.Int("data-mib", 600, "size of the pods")
	crowdFlag   = flag.Duration("crowd", 400*time.Millisecond, "how long 50 clients wait for each kind of request")
	membersFlag = flag.Int("members", 1, "number of members; the clients use a follower if there is one")
)

const (
	// A namespace has one MiB of pods.
	podsPerNamespace = 100
	podBytes         = 10_480
	crowdSize        = 50
	hangTimeout      = 25 * time.Minute
	largeKey         = "/registry/configmaps/default/large"
)

func namespace(n int) []byte { return fmt.Appendf(nil, "/registry/pods/ns-%05d/", n) }

// reads returns the requests that leave the pods as they are.
func reads() []request {
	const kv = "/etcdserverpb.KV/"
	// The range "most" exceeds the memory, but fits into a gRPC message. "some" fits into the memory once, but not 50 times.
	first := namespace(0)
	all := namespace(*dataFlag)
	most := namespace(min(*dataFlag, 1500))
	some := namespace(*limitFlag / 50)
	list := func(end []byte) *pb.RangeRequest { return &pb.RangeRequest{Key: first, RangeEnd: end} }
	sorted := func(end []byte, by pb.RangeRequest_SortTarget, limit int64) *pb.RangeRequest {
		return &pb.RangeRequest{Key: first, RangeEnd: end, SortTarget: by, SortOrder: pb.RangeRequest_DESCEND, Limit: limit}
	}
	txn := func(r *pb.RangeRequest, times int, ops ...*pb.RequestOp) *pb.TxnRequest {
		for range times {
			ops = append(ops, &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: r}})
		}
		return &pb.TxnRequest{Success: ops}
	}
	put := &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: []byte("/registry/pods/default/p")}}}
	putLarge := &pb.PutRequest{Key: []byte(largeKey), Value: make([]byte, 1400<<10), PrevKv: true}
	getLarge := &pb.RangeRequest{Key: putLarge.Key}
	const enough = 32 << 20
	return []request{
		{name: "list", path: kv + "Range", message: list(most)},
		{name: "stream", path: kv + "RangeStream", message: list(all)},
		{name: "keys", path: kv + "Range", message: &pb.RangeRequest{Key: first, RangeEnd: all, KeysOnly: true}},
		{name: "newest", path: kv + "Range", message: sorted(all, pb.RangeRequest_MOD, 10)},
		{name: "sorted", path: kv + "Range", message: sorted(most, pb.RangeRequest_MOD, 0)},
		{name: "filtered", path: kv + "Range", message: &pb.RangeRequest{Key: first, RangeEnd: most, MinModRevision: 2}},
		{name: "all by value", path: kv + "Range", message: sorted(all, pb.RangeRequest_VALUE, 0), isTooLarge: true},
		{name: "some by value", path: kv + "Range", message: sorted(some, pb.RangeRequest_VALUE, 0)},
		{name: "all as JSON", path: "/v3/kv/range", message: list(all), isTooLarge: true},
		{name: "some as JSON", path: "/v3/kv/range", message: list(some)},
		{name: "all compressed", path: kv + "Range", message: list(all), isCompressed: true, isTooLarge: true},
		{name: "some compressed", path: kv + "Range", message: list(some), isCompressed: true},
		{name: "all in a transaction", path: kv + "Txn", message: txn(list(all), 1), isTooLarge: true},
		{name: "some in a transaction", path: kv + "Txn", message: txn(list(some), 2)},
		{name: "all in a write", path: kv + "Txn", message: txn(list(all), 1, put), isTooLarge: true},
		{name: "some in a write", path: kv + "Txn", message: txn(list(some), 2, put)},
		{name: "delete", path: kv + "DeleteRange", message: &pb.DeleteRangeRequest{Key: first, RangeEnd: all, PrevKv: true}, isTooLarge: true},
		{name: "large put", path: kv + "Put", message: putLarge},
		{name: "large put as JSON", path: "/v3/kv/put", message: putLarge},
		{name: "large get", path: kv + "Range", message: getLarge},
		{name: "repeated gets", path: kv + "Txn", message: txn(getLarge, 20)},
		{name: "watch", path: pb.Watch_Watch_FullMethodName, message: watchFrom(1, false), enoughBytes: enough},
		{name: "watch as JSON", path: "/v3/watch", message: watchFrom(1, false), enoughBytes: enough},
		{name: "snapshot", path: pb.Maintenance_Snapshot_FullMethodName, message: &pb.SnapshotRequest{}},
		{name: "hash", path: pb.Maintenance_HashKV_FullMethodName, message: &pb.HashKVRequest{}},
		{name: "history", path: historypb.History_Versions_FullMethodName, message: &historypb.VersionsRequest{Key: first, RangeEnd: all}, enoughBytes: enough},
		{name: "find", path: searchpb.Search_Find_FullMethodName, message: &searchpb.FindRequest{Query: "pods"}},
	}
}

func watchFrom(revision int64, fragment bool) *pb.WatchRequest {
	return &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{
		Key: namespace(0), RangeEnd: namespace(*dataFlag), StartRevision: revision, PrevKv: true, Fragment: fragment,
	}}}
}

// Each request comes alone, and then from a crowd. The kernel must not kill a member, and node leases must go on.
func TestLargeRequestsFitTheMemory(t *testing.T) {
	if testing.Short() {
		t.Skip("not in -short")
	}
	program := server.WithMemoryLimit(t, *limitFlag, server.PebbledashOnly(t).Path)
	members := server.RunCluster(t, server.Config{Binary: program, Args: []string{"--quota-backend-bytes=34359738368"}}, *membersFlag)
	c := &cluster{members: members}
	for _, m := range members {
		c.url = m.Endpoint()
		c.client = etcdclient.New(t, clientv3.Config{}, m.Endpoint())
		status, err := c.client.Status(t.Context(), c.url)
		require.NoError(t, err)
		if status.Leader != status.Header.MemberId {
			break
		}
	}
	c.fill(t)
	for _, r := range reads() {
		require.True(t, t.Run(r.name, func(t *testing.T) { c.try(t, &r) }))
	}
	n := min(*dataFlag, 1500)
	deleted, err := c.client.Delete(t.Context(), string(namespace(0)), clientv3.WithRange(string(namespace(n))))
	require.NoError(t, err)
	require.EqualValues(t, n*podsPerNamespace, deleted.Deleted, "a refused delete has changed something")
	for _, fragment := range []bool{false, true} {
		r := request{path: pb.Watch_Watch_FullMethodName, message: watchFrom(deleted.Header.Revision, fragment), enoughBytes: int64(n-1) << 20}
		require.True(t, t.Run(fmt.Sprint("watch of a deletion, fragment ", fragment), func(t *testing.T) { c.try(t, &r) }))
	}
}

type cluster struct {
	members []*server.Server
	url     string
	client  *clientv3.Client
}

func (c *cluster) fill(t *testing.T) {
	t.Helper()
	for n := range *dataFlag {
		var puts []clientv3.Op
		for i := range podsPerNamespace {
			random := make([]byte, podBytes/10)
			_, _ = rand.Read(random)
			puts = append(puts, clientv3.OpPut(string(namespace(n))+strconv.Itoa(i), string(bytes.Repeat(random, 10))))
		}
		_, err := c.client.Txn(t.Context()).Then(puts...).Commit()
		require.NoError(t, err)
	}
}

func (c *cluster) try(t *testing.T, r *request) {
	t.Helper()
	body, err := r.encode()
	require.NoError(t, err)
	ctx, cancel := context.WithTimeout(t.Context(), hangTimeout)
	var kubelet sync.WaitGroup
	defer kubelet.Wait()
	defer cancel()
	kubelet.Go(func() { c.renewLeases(ctx, t) })

	if err := r.send(ctx, c.url, body, 0); r.isTooLarge {
		require.ErrorContains(t, err, "the response is too large")
	} else {
		require.NoError(t, err)
	}

	crowded, leave := context.WithTimeout(ctx, *crowdFlag)
	defer leave()
	var clients sync.WaitGroup
	var answered, refused atomic.Int64
	for i := range crowdSize {
		clients.Go(func() {
			pauses := [...]time.Duration{0, 20 * time.Millisecond, time.Hour}
			switch err := r.send(crowded, c.url, body, pauses[i%len(pauses)]); {
			case err == nil:
				answered.Add(1)
			case crowded.Err() == nil:
				refused.Add(1)
				assert.Regexp(t, "too large|too many|stopped reading|timed out|stream error|reset by peer|broken pipe", err.Error())
			}
		})
	}
	clients.Wait()
	for _, m := range c.members {
		waitForMemory(ctx, t, m)
		status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", m.Pid()))
		require.NoError(t, err)
		t.Logf("%d answered, %d refused; %s", answered.Load(), refused.Load(), regexp.MustCompile(`VmHWM:.*`).Find(status))
	}
}

// renewLeases writes and reads a node's lease until ctx ends. No call may fail.
func (c *cluster) renewLeases(ctx context.Context, t *testing.T) {
	t.Helper()
	for {
		_, err := c.client.Put(ctx, "/registry/leases/kube-node-lease/node", "renewed")
		if err == nil {
			_, err = c.client.Get(ctx, "/registry/leases/kube-node-lease/node")
		}
		if ctx.Err() != nil || !assert.NoError(t, err, "a node's lease") { //nolint:testifylint // This is not the goroutine of the test.
			return
		}
		<-clock.Real{}.After(20 * time.Millisecond)
	}
}

// waitForMemory returns when the requests have given all their memory back.
func waitForMemory(ctx context.Context, t *testing.T, m *server.Server) {
	t.Helper()
	for {
		metrics, err := server.Fetch(ctx, nil, m.Endpoint()+"/metrics")
		require.NoError(t, err, "the member was killed, or has leaked a claim")
		if strings.Contains(metrics, "\npebbledash_gateway_request_memory_bytes 0\n") {
			return
		}
		<-clock.Real{}.After(50 * time.Millisecond)
	}
}
