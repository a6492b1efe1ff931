//go:build linux

package kube

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// restoreRounds is the minimum number of times that a member is restored.
const restoreRounds = 20

// testRestores repeatedly makes one member catch up from snapshots, under load. kube-apiserver keeps reading
// and watching through that member, and must see nothing worse than delays.
func (c *cluster) testRestores(t *testing.T) {
	c.beginSubtest(t)
	victim := (c.memberIndex(c.leader(t)) + 1) % len(c.store)
	from := c.apiserver.logSize(t)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	acked := newLedger()
	enough := make(chan struct{})
	var refusals atomic.Int64
	var wg sync.WaitGroup
	for i := range killTestWriters {
		wg.Go(func() {
			if err := c.writeUntil(ctx, enough, killTestWriters+i, acked, &refusals); err != nil {
				t.Error(err)
			}
		})
	}
	var others []string
	for i, url := range c.endpoints(clientPort) {
		if i != victim {
			others = append(others, url)
		}
	}
	filler := c.storeClient(t, others...)
	began := c.snapshotsApplied(t, victim)
	for range restoreRounds {
		c.restoreOnce(t, victim, filler)
	}
	resumed := now()
	close(enough)
	wg.Wait()
	c.waitReady(t, stepTimeout)
	c.listEveryResource(t)
	// The member may have forwarded requests before it was paused. Wait until they are answered or time out.
	waitFor(t, "requests to time out", func() bool { return now().Sub(resumed) > storeTimeout })
	c.outages = append(c.outages, span{from, c.apiserver.logSize(t)})
	c.report.add("a member restored", fmt.Sprintf("%d times in %d rounds, %d config maps created, %d not",
		c.snapshotsApplied(t, victim)-began, restoreRounds, acked.len(), refusals.Load()))
}

func (c *cluster) memberIndex(m *storeMember) int {
	for i := range c.store {
		if c.store[i] == m {
			return i
		}
	}
	return -1
}

// maxLateEntries is how many log entries per group a member may still receive before SIGSTOP takes effect.
const maxLateEntries = 30

// restoreOnce makes a member catch up by snapshot. It pauses the member, and writes keys until the other members have
// truncated their logs.
func (c *cluster) restoreOnce(t *testing.T, victim int, filler *clientv3.Client) {
	t.Helper()
	p := c.store[victim].process
	had := c.snapshotsApplied(t, victim)
	applied := c.groupMetric(t, victim, "pebbledash_group_applied_index")
	if err := p.Cmd.Process.Signal(syscall.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	defer func() { _ = p.Cmd.Process.Signal(syscall.SIGCONT) }() // In case the test fails while the member is paused.
	// Cut the member's peer connections. Otherwise the connections would buffer messages during the pause, and
	// deliver them when the member resumes. While it is paused, the member cannot establish new connections.
	port := strconv.Itoa(peerPort + victim*portStep)
	if out, err := exec.CommandContext(t.Context(), "ss", "--kill", "sport", "=", port, "or", "dport", "=", port).CombinedOutput(); err != nil {
		t.Fatalf("ss: %v: %s", err, out)
	}
	waitFor(t, "logs to be truncated", func() bool {
		// Write quickly, to get the logs truncated soon. The paused member should resume within 15 seconds, before
		// kube-apiserver's own leases expire.
		for range maxLateEntries {
			if _, err := filler.Put(t.Context(), "/pebbledash/restores", ""); err != nil {
				t.Fatal(err)
			}
		}
		// Look for a group in which the victim needs a snapshot, no matter which member leads. In such a group, all
		// other members have truncated the entries that the victim lacks.
		lacks := map[string]int{}
		for i := range c.store {
			if i == victim {
				continue
			}
			for group, first := range c.groupMetric(t, i, "pebbledash_group_log_first_index") {
				if first > applied[group]+maxLateEntries {
					lacks[group]++
				}
			}
		}
		for _, n := range lacks {
			if n == len(c.store)-1 {
				return true
			}
		}
		return false
	})
	if err := p.Cmd.Process.Signal(syscall.SIGCONT); err != nil {
		t.Fatal(err)
	}
	waitFor(t, "a member to be restored", func() bool { return c.snapshotsApplied(t, victim) > had })
}

// snapshotsApplied returns the number of snapshots that member i has applied so far.
func (c *cluster) snapshotsApplied(t *testing.T, i int) int {
	t.Helper()
	log, err := os.ReadFile(c.store[i].process.log)
	if err != nil {
		t.Fatal(err)
	}
	return strings.Count(string(log), `"applied a snapshot"`)
}

// groupMetric returns a metric of member i, by group.
func (c *cluster) groupMetric(t *testing.T, i int, name string) map[string]float64 {
	t.Helper()
	page, err := server.Fetch(t.Context(), c.storeTLS(t), c.endpoints(clientPort)[i]+"/metrics")
	if err != nil {
		t.Fatal(err)
	}
	all := map[string]float64{}
	for line := range strings.SplitSeq(page, "\n") {
		rest, ok := strings.CutPrefix(line, name+`{group="`)
		if !ok {
			continue
		}
		group, value, _ := strings.Cut(rest, `"} `)
		if all[group], err = strconv.ParseFloat(value, 64); err != nil {
			t.Fatal(err)
		}
	}
	return all
}

// testCaches checks that kube-apiserver's lists of every resource match the keys in the store.
func (c *cluster) testCaches(t *testing.T) {
	c.beginSubtest(t)
	client := c.storeClient(t)
	for _, path := range c.resources(t) {
		// Take a cached list, and then a consistent list.
		for _, query := range [][]string{{"resourceVersion", "0"}, nil} {
			list, err := c.api.get(t.Context(), path, query...)
			if err != nil {
				t.Errorf("%s: %v", path, err)
				continue
			}
			if len(list.Items) == 0 || list.Items[0].Metadata.ResourceVersion == "" {
				continue // compareCache needs a stored object to find the resource's key prefix.
			}
			c.compareCache(t, client, fmt.Sprintf("%s with %q", path, query), list)
		}
	}
}

// compareCache compares a list from kube-apiserver with the keys that the store holds for the listed resource.
// It reads the store at the list's revision.
func (c *cluster) compareCache(t *testing.T, client *clientv3.Client, what string, list *object) {
	t.Helper()
	stored, err := client.Get(t.Context(), c.prefix()+"/", clientv3.WithPrefix(), clientv3.WithKeysOnly(), clientv3.WithRev(list.revision(t)))
	if err != nil {
		t.Errorf("%s: the store at %s: %v", what, list.Metadata.ResourceVersion, err)
		return
	}
	keys := map[int64]string{} // by revision; kube-apiserver changes one key per revision
	for _, kv := range stored.Kvs {
		keys[kv.ModRevision] = string(kv.Key)
	}
	folder := ""
	found := map[string]bool{}
	for i := range list.Items {
		o := &list.Items[i]
		name := o.Metadata.Name
		if o.Metadata.Namespace != "" {
			name = o.Metadata.Namespace + "/" + name
		}
		before, ok := strings.CutSuffix(keys[o.revision(t)], "/"+name)
		if !ok {
			t.Errorf("%s has %s at revision %s, but the store has the key %q at that revision", what, name, o.Metadata.ResourceVersion, keys[o.revision(t)])
			return
		}
		folder = before + "/"
		found[before+"/"+name] = true
	}
	for _, key := range keys {
		if strings.HasPrefix(key, folder) && !found[key] {
			t.Errorf("%s lacks %s, which the store has at %s", what, key, list.Metadata.ResourceVersion)
		}
	}
	c.report.verified.Add(int64(len(list.Items)))
}
