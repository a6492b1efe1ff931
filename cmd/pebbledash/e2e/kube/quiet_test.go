//go:build linux

package kube

import (
	"context"
	"io"
	"os"
	"regexp"
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// TestQuietCaches restarts the members in turn after compactions. Most of kube-apiserver's caches have had no event
// since their first list. They must resume their watches, and not list again.
func TestQuietCaches(t *testing.T) {
	if os.Getenv(envRun) != "1" || targetIsEtcd() {
		t.Skipf("runs kube-apiserver on Pebbledash: use `make kube`, or set %s=1", envRun)
	}
	b, err := decodeBinaries(os.Getenv(envChildBinaries))
	require.NoError(t, err)
	dir := workFolder(t)
	l := layout{members: 3, longLogs: true, defaultProgress: true}
	c := &cluster{t: t, layout: l, dir: dir, bin: b, creds: newCredentials(t, dir), report: &report{}}
	admin := c.creds.addUser(t, "admin", "system:masters")
	c.creds.writeTokens(t)
	c.api = newAPI(apiURL, admin, c.creds.ca)
	c.makeStore()
	c.startStore(t, c.store...)
	c.apiserver = startProcess(t, dir, "kube-apiserver", b.apiserver, append(c.storeFlags(), c.creds.files.APIServerFlags()...)...)
	c.waitReady(t, 2*stepTimeout)
	defer c.stop(t)

	for _, round := range []struct {
		name string
		end  func(*process)
	}{
		{"stop", func(p *process) { p.stop(t, stepTimeout) }},
		{"kill", func(p *process) { p.kill(t) }},
	} {
		before := c.awaitCachesWatching(t)
		c.compactLikeAPIServer(t)
		for _, m := range c.store {
			round.end(m.process)
			c.startStore(t, m)
			c.awaitCachesWatching(t)
		}
		var listedAgain []string
		for resource, lists := range c.awaitCachesWatching(t) {
			if lists != before[resource] {
				listedAgain = append(listedAgain, resource)
			}
		}
		t.Logf("%s: %d of %d caches listed again", round.name, len(listedAgain), len(before))
		if len(listedAgain) > 0 {
			t.Errorf("%s: these caches listed again: %v", round.name, listedAgain)
		}
	}
}

// compactLikeAPIServer plays three turns of kube-apiserver's compactor, which would take a quarter of an hour. Each turn
// writes a key, and compacts at the revision of the turn before.
func (c *cluster) compactLikeAPIServer(t *testing.T) {
	t.Helper()
	client := c.storeClient(t)
	var previous int64
	for range 3 {
		_, err := client.Put(t.Context(), "other", "") // A cluster has other writes between two turns.
		require.NoError(t, err)
		turn, err := client.Put(t.Context(), compactorKey, strconv.FormatInt(previous, 10))
		require.NoError(t, err)
		if previous > 0 {
			_, err = client.Compact(t.Context(), previous)
			require.NoError(t, err)
		}
		previous = turn.Header.Revision
		c.awaitCachesWatching(t)
	}
}

var (
	cacheListsMetric   = regexp.MustCompile(`(?m)^apiserver_watch_cache_initializations_total\{(.*)\} (\d+)$`)
	watchersMetric     = regexp.MustCompile(`(?m)^etcd_debugging_mvcc_watcher_total (\d+)$`)
	slowWatchersMetric = regexp.MustCompile(`(?m)^etcd_debugging_mvcc_slow_watcher_total 0$`)
)

// awaitCachesWatching waits until every cache has a watch that is up to date. It returns how often each cache has listed
// its resource. It does not read from the caches, because that would cause progress notifications.
func (c *cluster) awaitCachesWatching(t *testing.T) (lists map[string]string) {
	t.Helper()
	poll(t, stepTimeout, "the watches of all caches", func(ctx context.Context) bool {
		pause(ctx)
		watches := 0
		for _, endpoint := range c.endpoints(clientPort) {
			metrics, err := server.Fetch(ctx, c.storeTLS(t), endpoint+"/metrics")
			if err != nil || !slowWatchersMetric.MatchString(metrics) {
				return false
			}
			n, err := strconv.Atoi(watchersMetric.FindStringSubmatch(metrics)[1])
			require.NoError(t, err)
			watches += n
		}
		lists = c.cacheLists(t)
		return watches > len(lists) // The compactor has a watch too.
	})
	require.Greater(t, len(lists), 40, "kube-apiserver reports too few caches")
	return lists
}

func (c *cluster) cacheLists(t *testing.T) map[string]string {
	t.Helper()
	resp, err := c.api.Get(t.Context(), "/metrics")
	require.NoError(t, err)
	defer func() { _ = resp.Body.Close() }()
	metrics, err := io.ReadAll(resp.Body)
	require.NoError(t, err)
	lists := map[string]string{}
	for _, match := range cacheListsMetric.FindAllStringSubmatch(string(metrics), -1) {
		lists[match[1]] = match[2]
	}
	return lists
}
