//go:build linux

package kube

import (
	"context"
	"crypto/rand"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/protobuf/proto"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/e2e/backups"
	"github.com/pebbledash/pebbledash/pkg/testing/etcdclient"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

var (
	soakFlag        = flag.Duration("soak", 0, "how long TestSoak runs; it has each fault at least once")
	soakCalmFlag    = flag.Duration("soak-calm", 3*time.Minute, "the time between two faults of TestSoak")
	soakSamplesFlag = flag.String("soak-samples", os.DevNull, "the CSV file for the members' use of resources in TestSoak")
)

const (
	soakMemoryMiB   = 1024
	soakHistoryFlag = "--history-max-bytes=256Mi"
	// soakFaultLength is the length of a cut link and of a storm.
	soakFaultLength = 15 * time.Second
	repairedLine    = "this member is repaired"
)

// soak is a cluster that has one fault after another, and its mirror.
type soak struct {
	*cluster
	mirror   *process
	numWipes int
}

// TestSoak runs a control plane with production's settings for hours, under a steady load and with faults.
func TestSoak(t *testing.T) {
	if os.Getenv(envRun) != "1" || *soakFlag == 0 || targetIsEtcd() {
		t.Skip("takes hours: use `make soak`")
	}
	b, err := decodeBinaries(os.Getenv(envChildBinaries))
	require.NoError(t, err)
	_, err = exec.LookPath("nft")
	require.NoError(t, err, "install nftables")
	repository := backups.NewRepository(t, b.store, backups.RunBucket(t).URL)
	// A member's group ID is its process ID. The firewall tells the members apart by it.
	b.store = server.WithMemoryLimit(t, soakMemoryMiB, "setpriv", "--regid=$$", "--clear-groups", b.store)
	l := layout{members: 3, longLogs: true, eventTTL: 5 * time.Minute, flags: []string{soakHistoryFlag}}
	s := &soak{cluster: startCluster(t, l, workFolder(t), b, &report{})}
	s.addBallast(t, 200)
	follower := repository.Follow(t, append(s.memberFlags(0)[1:], "--endpoints="+strings.Join(s.endpoints(clientPort), ","),
		"--incremental-every=5m", "--full-every=30m")...)
	s.startMirror(t)
	load := s.startLoad(t)
	defer s.startSampling(t, *soakSamplesFlag)()

	faults := []struct {
		name string
		run  func(*testing.T, *storeMember)
	}{{"kill", s.kill}, {"cut link", s.cutLink}, {"wipe", s.wipe}, {"storm", s.storm}, {"purge", s.purge}, {"rolling restart", s.restartAll}}
	for began, i := now(), 0; (i < len(faults) || now().Sub(began) < *soakFlag) && !t.Failed(); i++ {
		fault := faults[i%len(faults)]
		victim := s.store[(s.memberIndex(s.leader(t))+i/len(faults))%len(s.store)]
		// A leak shows only in a process that lives long. So the last member is left alone in the second half.
		if i >= len(faults) && now().Sub(began) > *soakFlag/2 {
			victim = s.store[i/len(faults)%2]
			if fault.name == "rolling restart" {
				continue
			}
		}
		pauseFor(t.Context(), *soakCalmFlag)
		fault.run(t, victim)
		s.check(t)
		load.verify(t)
		repository.WaitFor(t, s.revisionNow(t))
		s.requireMirrorInStep(t)
		t.Logf("%v: %s at %s; so far %d updates, %d failures, %d lists by informers",
			now().Sub(began).Round(time.Second), fault.name, victim.name, load.numUpdates.Load(), load.numFailures.Load(), load.numLists.Load())
	}
	t.Run("caches", s.testCaches)
	load.stop()
	s.requireEqualHashes(t)
	s.requireRestores(t, repository)
	s.requireMirrorInStep(t)
	follower.End(t, syscall.SIGTERM)
	numRepairs := 0
	for _, m := range s.store {
		log, err := os.ReadFile(m.process.log)
		require.NoError(t, err)
		numRepairs += strings.Count(string(log), repairedLine)
	}
	require.Equal(t, s.numWipes, numRepairs, "only a wiped member needs a repair")
}

func (s *soak) kill(t *testing.T, m *storeMember) {
	t.Helper()
	m.process.check(t)
	m.process.kill(t)
	s.startStore(t, m)
}

func (s *soak) wipe(t *testing.T, m *storeMember) {
	t.Helper()
	m.process.check(t)
	s.numWipes++
	s.harmAndAwaitRepair(t, m, true)
}

func (s *soak) restartAll(t *testing.T, _ *storeMember) {
	t.Helper()
	for _, m := range s.store {
		m.process.stop(t, stepTimeout)
		s.startStore(t, m)
	}
}

// cutLink drops the packets between m and the next member. The test has a network namespace of its own.
func (s *soak) cutLink(t *testing.T, m *storeMember) {
	t.Helper()
	a := s.memberIndex(m)
	b := (a + 1) % len(s.store)
	drop := func(from, to int) string {
		return fmt.Sprintf("meta skgid %d tcp dport %d drop;", s.store[from].process.Cmd.Process.Pid, peerPort+to*portStep)
	}
	runProgram(t, "nft", "table ip soak { chain out { type filter hook output priority 0; "+drop(a, b)+drop(b, a)+" }; }")
	defer runProgram(t, "nft", "delete table ip soak")
	tls := s.storeTLS(t)
	url := s.endpoints(clientPort)[a]
	poll(t, stepTimeout, "a detour", func(ctx context.Context) bool { return gauges(ctx, tls, url)["pebbledash_peer_detour"] > 0 })
	pauseFor(t.Context(), soakFaultLength)
}

// storm rewrites the objects of a custom resource as fast as m takes them.
func (s *soak) storm(t *testing.T, m *storeMember) {
	t.Helper()
	client := s.storeClient(t, s.endpoints(clientPort)[s.memberIndex(m)])
	defer client.Close()
	ctx, cancel := context.WithTimeout(t.Context(), soakFaultLength)
	defer cancel()
	var writers sync.WaitGroup
	var numPuts atomic.Int64
	for w := range 128 {
		writers.Go(func() {
			// A fast machine must not fill the quota.
			for value := make([]byte, 2<<10); ctx.Err() == nil && numPuts.Load() < 200_000; {
				_, _ = rand.Read(value)
				if _, err := client.Put(ctx, fmt.Sprintf("%s/example.com/widgets/storm/%d", s.prefix(), w), string(value)); err == nil {
					numPuts.Add(1)
				}
			}
		})
	}
	writers.Wait()
	require.Positive(t, numPuts.Load())
}

func (s *soak) purge(t *testing.T, m *storeMember) {
	t.Helper()
	runProgram(t, s.bin.store, append([]string{"history", "purge", "secrets", "-n", nsShop, "--yes"}, s.memberFlags(s.memberIndex(m))...)...)
}

// requireRestores compares a restored member with the cluster, key by key. REQUIRES: nobody compacts.
func (s *soak) requireRestores(t *testing.T, repository backups.Repository) {
	t.Helper()
	revision := s.revisionNow(t)
	dir := filepath.Join(t.TempDir(), "data")
	repository.WaitFor(t, revision)
	urls, err := server.FreeURLs(1)
	require.NoError(t, err)
	repository.Run(t, "restore", "--at="+formatRevision(revision), "--keep-revisions", "--data-dir="+dir,
		"--initial-cluster=default="+urls[0], "--initial-advertise-peer-urls="+urls[0])
	restored := server.Run(t, server.Config{Binary: repository.Program, DataDir: dir, PeerURL: urls[0], Args: []string{"--etcd-prefix=" + s.prefix()}})
	want, err := s.storeClient(t).Get(t.Context(), "", clientv3.WithPrefix(), clientv3.WithRev(revision))
	require.NoError(t, err)
	got, err := etcdclient.New(t, clientv3.Config{}, restored.Endpoint()).Get(t.Context(), "", clientv3.WithPrefix(), clientv3.WithRev(revision))
	require.NoError(t, err)
	require.Equal(t, want.Count, got.Count)
	for i, kv := range want.Kvs {
		require.True(t, proto.Equal(kv, got.Kvs[i]), "%s differs", kv.Key)
	}
}
