//go:build linux

package kube

import (
	"context"
	"crypto/rand"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// envRepair holds the size of the store for TestRepair, in MB.
const envRepair = "PEBBLEDASH_KUBE_REPAIR_MB"

// TestRepair damages and then wipes each of three members in turn, while config maps are being created. It only starts
// killed processes again, with the same flags, as a kubelet would.
func TestRepair(t *testing.T) {
	megabytes, _ := strconv.Atoi(os.Getenv(envRepair))
	if os.Getenv(envRun) != "1" || megabytes == 0 || targetIsEtcd() {
		t.Skip("takes some minutes: use `make kube-repair`")
	}
	b, err := decodeBinaries(os.Getenv(envChildBinaries))
	require.NoError(t, err)
	r := &report{}
	t.Cleanup(func() { t.Logf("a store of %d MB:\n%s", megabytes, r) })
	c := startCluster(t, layout{members: 3, longLogs: true}, workFolder(t), b, r)
	t.Run("namespaces", c.testNamespaces)
	c.addBallast(t, megabytes)

	list, err := c.api.get(t.Context(), configMaps(nsCrash))
	require.NoError(t, err)
	var writers, watch sync.WaitGroup
	ctx, cancel := context.WithCancel(t.Context())
	defer func() { cancel(); writers.Wait(); watch.Wait() }()
	acked := newLedger()
	seen := newLedger()
	enough := make(chan struct{})
	watch.Go(func() {
		f := &follower{api: c.api, path: configMaps(nsCrash)}
		assert.NoError(t, f.run(ctx, list.Metadata.ResourceVersion, func(e event) error { return seen.record(&e.Object) }))
	})
	var failed atomic.Int64
	for i := range killTestWriters {
		writers.Go(func() { assert.NoError(t, c.writeUntil(ctx, enough, i, acked, &failed)) })
	}
	for _, harm := range []string{"damaged", "wiped"} {
		for _, m := range c.store {
			had := acked.len()
			hadFailed := failed.Load()
			waitFor(t, "writes", func() bool { return acked.len() >= had+writesPerPhase })
			what := fmt.Sprintf("%s %s (leader: %t)", m.name, harm, c.leader(t) == m)
			took := c.harmAndAwaitRepair(t, m, harm == "wiped")
			r.add(what, fmt.Sprintf("repaired in %.1f s; %d creations acknowledged, %d failed", took.Seconds(), acked.len()-had, failed.Load()-hadFailed))
		}
	}
	close(enough)
	writers.Wait()
	c.waitSeen(t, acked, seen)
	c.verifyWritten(t, acked, seen)
	c.check(t)
	cancel()
	watch.Wait()
	c.requireEqualHashes(t)
}

// addBallast writes values of 10 kB that cannot be compressed, and that kube-apiserver does not read.
func (c *cluster) addBallast(t *testing.T, megabytes int) {
	t.Helper()
	const clients = 32
	client := c.storeClient(t)
	var all sync.WaitGroup
	for w := range clients {
		all.Go(func() {
			value := make([]byte, 10_000)
			for i := w; i < 100*megabytes && !t.Failed(); i += clients {
				_, _ = rand.Read(value)
				_, err := client.Put(t.Context(), ballastKey(i), string(value))
				assert.NoError(t, err)
			}
		})
	}
	all.Wait()
}

// harmAndAwaitRepair returns the time from the harm until the member serves again.
func (c *cluster) harmAndAwaitRepair(t *testing.T, m *storeMember, wipe bool) time.Duration {
	t.Helper()
	dir := filepath.Join(c.dir, m.name+".data")
	from := m.process.logSize(t)
	began := now()
	if wipe {
		m.process.kill(t)
		require.NoError(t, os.RemoveAll(dir))
		m.process = startProcess(c.t, c.dir, "store-"+m.name, c.bin.store, m.args...)
	} else {
		server.Damage(t, dir+"/member/state/*.blob", 100)
		// Requests may find the blocks in a cache. A backup reads the files.
		args := append([]string{"backup", "create", "--allow-unencrypted", "--repository=" + t.TempDir()}, c.memberFlags(c.memberIndex(m))...)
		out, err := exec.CommandContext(t.Context(), c.bin.store, args...).CombinedOutput()
		require.Error(t, err, "%s", out)
	}
	m.process.waitLog(t, from, repairedLine, 10*stepTimeout)
	m.process.waitLog(t, from, "ready to serve client requests", stepTimeout)
	return now().Sub(began)
}

func (c *cluster) requireEqualHashes(t *testing.T) {
	t.Helper()
	// Stop the compactions, because a hash depends on the last one.
	c.apiserver.kill(t)
	client := c.storeClient(t)
	last, err := client.Put(t.Context(), "/ballast/last", "")
	require.NoError(t, err)
	hashes := map[uint32]bool{}
	for _, url := range c.endpoints(clientPort) {
		_, err := c.storeClient(t, url).Get(t.Context(), "/ballast/last") // The member catches up.
		require.NoError(t, err)
		r, err := client.HashKV(t.Context(), url, last.Header.Revision)
		require.NoError(t, err)
		hashes[r.Hash] = true
	}
	require.Len(t, hashes, 1)
}
