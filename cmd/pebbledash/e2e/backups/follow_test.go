package backups

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/pebbledash/pebbledash/gateway/backupclient"
	"github.com/pebbledash/pebbledash/gateway/dial"
	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/testing/etcdclient"
	"github.com/pebbledash/pebbledash/pkg/testing/ports"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
	"github.com/pebbledash/pebbledash/storage/backup"
	"github.com/pebbledash/pebbledash/storage/engine"
)

func mustPut(t *testing.T, c *clientv3.Client, key, value string) int64 {
	t.Helper()
	r, err := c.Put(t.Context(), key, value)
	require.NoError(t, err)
	return r.Header.Revision
}

// load writes to all groups, with leases, deletions and compactions, until ctx ends. It ignores failures.
func load(ctx context.Context, c *clientv3.Client) {
	families := []string{"/registry/pods/default/", "/registry/events/default/", "/registry/leases/kube-node-lease/", "/registry/configmaps/default/"}
	ticker := clock.Real{}.NewTicker(20 * time.Millisecond)
	defer ticker.Stop()
	for i := 0; ctx.Err() == nil; i++ {
		<-ticker.C()
		key := fmt.Sprint(families[i%4], i%23)
		switch {
		case i%7 == 0:
			_, _ = c.Delete(ctx, key)
		case i%11 == 0:
			if lease, err := c.Grant(ctx, 2); err == nil {
				_, _ = c.Txn(ctx).Then(clientv3.OpPut(key, "leased", clientv3.WithLease(lease.ID)), clientv3.OpPut("other", key)).Commit()
			}
		default:
			if r, err := c.Put(ctx, key, fmt.Sprint("value ", i)); err == nil && i%100 == 99 {
				_, _ = c.Compact(ctx, max(r.Header.Revision-60, 1))
			}
		}
	}
}

// testFollow backs up a busy three-member cluster with "backup follow", and injects faults. It restores random moments,
// and compares the results with the cluster's history. Finally, it restores the cluster after the loss of all members.
func testFollow(t *testing.T, b *Bucket) {
	t.Helper()
	members := server.RunCluster(t, server.Config{Binary: server.PebbledashOnly(t).Path, Args: []string{WholeHistory}}, 3)
	witness := etcdclient.New(t, clientv3.Config{}, members[2].Endpoint())
	proxy := b.NewProxy(t)
	proxy.Start()
	r := NewRepository(t, server.PebbledashOnly(t).Path, b.URL)
	follow := func(more ...string) *Follower {
		return r.At(proxy.URL).Follow(t, append(more, "--interval=200ms", "--incremental-every=3s", "--full-every=9s",
			"--endpoints="+members[0].Endpoint()+","+members[1].Endpoint()+","+members[2].Endpoint())...)
	}
	// awaitBackup makes a write, and waits until the repository contains it.
	awaitBackup := func() []Span {
		var revision int64
		Eventually(t, "a write succeeds", func(ctx context.Context) error {
			r, err := witness.Put(ctx, "now", "")
			if err == nil {
				revision = r.Header.Revision
			}
			return err
		})
		return r.WaitFor(t, revision+30)
	}
	ctx, stopLoad := context.WithCancel(t.Context())
	var loading sync.WaitGroup
	defer loading.Wait()
	defer stopLoad()
	loading.Go(func() { load(ctx, witness) })

	// Turn pruning off. Killing "backup follow" during a prune would leave a lock that blocks backups for minutes.
	noPrune := []string{"--keep-within=0", "--keep-hourly=0", "--keep-daily=0", "--keep-weekly=0"}
	first := follow(noPrune...)
	second := follow(noPrune...)
	awaitBackup()
	first.End(t, os.Kill)
	require.NoError(t, members[0].Kill())
	awaitBackup()
	require.NoError(t, members[0].Restart(t.Context()))
	proxy.Fail(0.5)
	for proxy.Failed() < 15 {
		awaitBackup()
	}
	second.End(t, os.Kill)
	proxy.Fail(0)
	third := follow()
	spans := awaitBackup()
	require.Equal(t, spans[0].Line, spans[len(spans)-1].Line, "a follower began a new line")
	r.CompareMoments(t, witness, spans, 6)
	stopLoad()
	loading.Wait()
	last := mustPut(t, witness, "last", "words")
	r.WaitFor(t, last)
	require.Contains(t, r.Run(t, "verify", "--against-cluster", "--endpoints="+members[2].Endpoint()), ": ok")
	third.End(t, syscall.SIGTERM)
	verified := r.Run(t, "verify")
	require.Contains(t, verified, "matches the member's hash")
	t.Log("\n" + r.Run(t, "list") + verified)

	var peers []string
	for _, m := range members {
		require.NoError(t, m.Kill())
		require.NoError(t, os.RemoveAll(m.DataDir()))
		peers = append(peers, m.PeerURL())
	}
	for i, m := range members {
		r.Run(t, "restore", fmt.Sprint("--at=", last), "--keep-revisions", "--data-dir="+m.DataDir(), "--name="+server.MemberName(i),
			"--initial-cluster="+server.InitialCluster(peers), "--initial-advertise-peer-urls="+peers[i])
		require.NoError(t, m.StartAsync())
	}
	hashes := map[uint32]bool{}
	for _, m := range members {
		require.NoError(t, m.AwaitServing(t.Context()))
		c := etcdclient.New(t, clientv3.Config{}, m.Endpoint())
		got, err := c.Get(t.Context(), "last")
		require.NoError(t, err)
		require.Equal(t, last, got.Kvs[0].ModRevision)
		hash, err := c.HashKV(t.Context(), m.Endpoint(), last)
		require.NoError(t, err)
		hashes[hash.Hash] = true
	}
	require.Len(t, hashes, 1)
}

// TestGapsAndLines runs "backup follow" on a member with authentication, and stores the backups in a directory. The
// follower falls behind a compaction, and then the member is restored to an earlier moment.
func TestGapsAndLines(t *testing.T) {
	member := server.Run(t, server.Config{Binary: server.PebbledashOnly(t).Path, Args: []string{"--bcrypt-cost=4"}})
	c := etcdclient.New(t, clientv3.Config{}, member.Endpoint())
	_, err := c.UserAdd(t.Context(), "root", SecretKey)
	require.NoError(t, err)
	_, err = c.UserGrantRole(t.Context(), "root", "root")
	require.NoError(t, err)
	_, err = c.AuthEnable(t.Context())
	require.NoError(t, err)
	root := clientv3.Config{Username: "root", Password: SecretKey}
	c = etcdclient.New(t, root, member.Endpoint())
	r := Repository{server.PebbledashOnly(t).Path, []string{"--repository=" + t.TempDir()}}
	addresses, err := ports.Free(1)
	require.NoError(t, err)
	follow := func() *Follower {
		return r.Follow(t, "--endpoints="+member.Endpoint(), "--user=root:"+SecretKey, "--interval=50ms", "--listen-metrics="+addresses[0])
	}
	object := func(namespace, colour string) int64 {
		return mustPut(t, c, "/registry/configmaps/"+namespace+"/settings",
			fmt.Sprintf(`{"apiVersion":"v1","kind":"ConfigMap","metadata":{"name":"settings","namespace":%q,"uid":"u"},"data":{"colour":%q}}`, namespace, colour))
	}

	f := follow()
	r.WaitFor(t, 1)
	object("shopping", "other")
	red := object("shop", "red")
	r.WaitFor(t, red)
	green := object("shop", "green")
	// "backup follow" stores the last changes before it exits. On a very slow machine it may time out instead.
	stored := green
	if strings.Contains(f.End(t, syscall.SIGTERM), "could not store the last changes before shutdown: timed out") {
		stored = r.WaitFor(t, red)[0].To.Revision
	}
	lost := object("shop", "blue")
	object("shop", "black")
	compacted := object("shop", "white")
	_, err = c.Compact(t.Context(), compacted)
	require.NoError(t, err)
	f = follow()
	spans := r.WaitFor(t, compacted)
	require.Len(t, spans, 3)
	require.Equal(t, Span{spans[0].Line, false, spans[0].To, spans[2].From}, spans[1])
	require.Equal(t, stored, spans[1].From.Revision)
	require.Contains(t, r.Run(t, "list"), backup.KindIncremental)
	_, err = r.Try(t.Context(), "restore", fmt.Sprint("--at=", lost), "-n", "shop")
	require.ErrorContains(t, err, fmt.Sprintf("the nearest earlier moment is revision %d ", stored))
	require.Equal(t, "---\napiVersion: v1\ndata:\n  colour: red\nkind: ConfigMap\nmetadata:\n  name: settings\n  namespace: shop\n",
		r.Run(t, "restore", fmt.Sprint("--at=", red), "-n", "shop"))

	require.NoError(t, member.Kill())
	require.NoError(t, os.RemoveAll(member.DataDir()))
	r.Run(t, "restore", fmt.Sprint("--at=", red), "--data-dir="+member.DataDir(),
		"--initial-cluster=default="+member.PeerURL(), "--initial-advertise-peer-urls="+member.PeerURL())
	require.NoError(t, member.Restart(t.Context()))
	c = etcdclient.New(t, root, member.Endpoint())
	var last int64
	for last <= compacted {
		last = object("shop", "yellow")
	}
	spans = r.WaitFor(t, last)
	require.NotEqual(t, spans[0].Line, spans[len(spans)-1].Line)
	_, err = r.Try(t.Context(), "restore", "--at=now", "-n", "shop")
	require.ErrorContains(t, err, "choose one with --line")
	require.Contains(t, r.Run(t, "restore", "--at=now", "--line="+spans[len(spans)-1].Line, "-n", "shop"), "yellow")
	require.Contains(t, r.Run(t, "restore", "--at=now", "--line="+spans[0].Line, "-n", "shop"), "white")
	r.Run(t, "verify")
	for path, want := range map[string]string{"/metrics": "pebbledash_backup_gaps_total 2\n", "/readyz": "ok"} {
		body, err := server.Fetch(t.Context(), nil, "http://"+addresses[0]+path)
		require.NoError(t, err)
		require.Contains(t, body, want)
	}
	log := f.End(t, syscall.SIGTERM)
	require.Contains(t, log, "compacted some changes before they were backed up")
	require.Contains(t, log, "was restored or replaced")
	require.NotContains(t, log, "yellow")
}

// If someone removes all backups on which its segments build, "backup follow" takes a new backup ahead of schedule.
func TestFollowAfterBackupsAreRemoved(t *testing.T) {
	t.Parallel()
	member := server.Run(t, server.Config{Binary: server.PebbledashOnly(t).Path})
	c := etcdclient.New(t, clientv3.Config{}, member.Endpoint())
	dir := t.TempDir()
	r := Repository{server.PebbledashOnly(t).Path, []string{"--repository=" + dir}}
	f := r.Follow(t, "--endpoints="+member.Endpoint(), "--interval=20ms", "--keep-within=0", "--keep-hourly=0", "--keep-daily=0", "--keep-weekly=0")
	r.WaitFor(t, mustPut(t, c, "k", "before"))
	manifests, err := filepath.Glob(filepath.Join(dir, "backups", "*.json"))
	require.NoError(t, err)
	require.Len(t, manifests, 1)
	require.NoError(t, os.Remove(manifests[0]))
	r.WaitFor(t, mustPut(t, c, "k", "after"))
	r.Run(t, "verify")
	require.Contains(t, f.End(t, syscall.SIGTERM), "the base backup is missing from the repository")
}

// "backup follow" falls behind while the repository's disk is full. Afterwards it must catch up without a gap.
func TestFullDisk(t *testing.T) {
	member := server.Run(t, server.Config{Binary: server.PebbledashOnly(t).Path})
	c := etcdclient.New(t, clientv3.Config{}, member.Endpoint())
	dir := filepath.Join(t.TempDir(), "r")
	registry := prometheus.NewRegistry()
	var full atomic.Bool
	disk := engine.WrapFaulty(engine.OSFS(), errorfs.InjectorFunc(func(op errorfs.Op) error {
		if full.Load() && op.Kind == errorfs.OpFileWrite {
			return syscall.ENOSPC
		}
		return nil
	}))
	follower := backupclient.NewFollower(backupclient.FollowConfig{
		Dial: func() (dial.Config, error) {
			return dial.Config{Endpoints: []string{member.Endpoint()}, DialTimeout: hangTimeout}, nil
		},
		Repository: backup.Config{Dir: dir, FS: disk}, Retention: backup.Retention{Within: time.Hour},
		Interval: 50 * time.Millisecond, IncrementalEvery: 500 * time.Millisecond, FullEvery: time.Hour,
		Clock: clock.Real{}, Logger: slog.New(slog.NewTextHandler(t.Output(), nil)), Registerer: registry,
	})
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	done := make(chan error, 1)
	go func() { done <- follower.Run(ctx) }()
	r := Repository{server.PebbledashOnly(t).Path, []string{"--repository=" + dir}}
	r.WaitFor(t, mustPut(t, c, "before", ""))

	full.Store(true)
	during := mustPut(t, c, "during", "")
	Eventually(t, "both tasks fail, and the lag shows it", func(context.Context) error {
		families, err := registry.Gather()
		require.NoError(t, err)
		seen := 0
		for _, f := range families {
			for _, m := range f.Metric {
				if (strings.HasSuffix(f.GetName(), "failures_total") && m.Counter.GetValue() > 1) || (strings.HasSuffix(f.GetName(), "lag_seconds") && m.Gauge.GetValue() > 1) {
					seen++
				}
			}
		}
		if seen < 3 {
			return fmt.Errorf("the metrics are %v", families)
		}
		return nil
	})
	full.Store(false)
	// Now that the disk has room, "backup follow" catches up. It may store a new backup first, and the changes that it
	// missed afterwards. So the restorable revisions may briefly have a gap.
	Eventually(t, "the coverage has no gap", func(context.Context) error {
		if spans := r.WaitFor(t, during); len(spans) != 1 {
			return fmt.Errorf("the coverage is %v", spans)
		}
		return nil
	})
	stop()
	require.NoError(t, <-done)
	r.Run(t, "verify")
	left, err := os.ReadDir(filepath.Join(dir, "tmp"))
	require.NoError(t, err)
	require.Empty(t, left)
}

// A follower that starts without a --keep flag goes on with the value that an earlier start had.
func TestFollowInheritsKeepFlags(t *testing.T) {
	t.Parallel()
	member := server.Run(t, server.Config{Binary: server.PebbledashOnly(t).Path})
	dir := t.TempDir()
	r := Repository{server.PebbledashOnly(t).Path, []string{"--repository=" + dir}}
	want := backup.DefaultPolicy()
	want.Retention.Daily = 30
	for _, weekly := range []int{5, 6} {
		args := []string{"--endpoints=" + member.Endpoint(), "--interval=20ms", "--incremental-every=200ms", fmt.Sprint("--keep-weekly=", weekly)}
		if weekly == 5 {
			args = append(args, "--keep-daily=30")
		}
		f := r.Follow(t, args...)
		var m *backup.Manifest
		Eventually(t, "this follower has added a backup", func(ctx context.Context) error {
			repository, err := backup.Open(ctx, backup.Config{Dir: dir})
			if err != nil {
				return err
			}
			if m, err = repository.Newest(ctx); m == nil || m.Policy == nil || m.Policy.Retention.Weekly != weekly {
				return errors.Join(err, errors.New("no backup has its flags"))
			}
			return nil
		})
		f.End(t, syscall.SIGTERM)
		want.Retention.Weekly = weekly
		require.Equal(t, want, *m.Policy)
	}
}
