//go:build linux

package kube

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// TestKube runs a session for each layout of the store; see README.md.
func TestKube(t *testing.T) {
	if os.Getenv(envRun) != "1" {
		t.Skipf("runs a Kubernetes control plane for some minutes: use `make kube`, or set %s=1", envRun)
	}
	b, err := decodeBinaries(os.Getenv(envChildBinaries))
	if err != nil {
		t.Fatal(err)
	}
	dir := workFolder(t)
	if !targetIsEtcd() {
		t.Run("history", func(t *testing.T) {
			b.skipWithoutNodes(t)
			dir := filepath.Join(dir, "history")
			if err := os.Mkdir(dir, 0o700); err != nil {
				t.Fatal(err)
			}
			testHistory(t, dir, b)
		})
	}
	for _, l := range layouts {
		if testing.Short() && !l.runsInShort && l.name != layouts[0].name {
			continue
		}
		t.Run(l.name, func(t *testing.T) {
			dir := filepath.Join(dir, strings.ReplaceAll(l.name, " ", "-"))
			if err := os.Mkdir(dir, 0o700); err != nil {
				t.Fatal(err)
			}
			runSession(t, l, dir, b, l.plain || (testing.Short() && l.runsInShort))
		})
	}
}

// runSession starts a cluster with one layout of the store, and runs all subtests on it. If brief is set, it skips the
// subtests that do not depend on the layout.
func runSession(t *testing.T, l layout, dir string, b binaries, brief bool) {
	t.Helper()
	r := &report{}
	// Cleanups run in reverse order. Register the report's cleanup first, so that it runs last.
	t.Cleanup(func() { t.Logf("on %s, %s:\n%s", filepath.Base(b.store), l.name, r) })
	began := now()
	c := startCluster(t, l, dir, b, r)

	t.Run("namespaces", c.testNamespaces)
	expiry := c.createExpiringEvent(t, "early")
	t.Run("config maps", c.testConfigMaps)
	t.Run("optimistic updates", c.testOptimisticUpdates)
	// Run testPaging early, because it saves a revision that must be old by the time of the compaction test.
	t.Run("paging", c.testPaging)
	if !brief {
		t.Run("secrets", c.testSecrets)
		t.Run("service accounts", c.testServiceAccounts)
	}
	if !brief && !targetIsEtcd() {
		t.Run("operators", c.testOperators)
	}
	t.Run("leases", c.testLeases)
	if !brief {
		t.Run("server-side apply", c.testServerSideApply)
		t.Run("finalizers", c.testFinalizers)
	}
	t.Run("custom resources", c.testCustomResources)
	t.Run("watch", c.testWatch)
	t.Run("deployments", c.testDeployments)
	if !brief {
		t.Run("jobs", c.testJobs)
	}
	t.Run("event ttl", expiry.test)
	if l.plain { // The rest does not depend on TLS, encryption or the prefix.
		c.wantNoFailures(t, "in the plain session", storeRequests{}, c.countStoreRequests(t))
		c.stop(t)
		return
	}

	expiry = c.createExpiringEvent(t, "before-the-crash")
	c.wantNoFailures(t, "before kill -9", storeRequests{}, c.countStoreRequests(t))
	t.Run("kill -9", c.testKill)
	c.waitReady(t, stepTimeout)
	recovered := c.countStoreRequests(t)
	t.Run("deployments after kill -9", c.testDeploymentsAfterKill)
	t.Run("event ttl after kill -9", expiry.test)
	c.wantNoFailures(t, "after kill -9", recovered, c.countStoreRequests(t))
	if len(c.store) > 1 && !targetIsEtcd() {
		t.Run("restores", c.testRestores)
	}
	t.Run("caches", c.testCaches)
	t.Run("compaction", c.testCompaction) // This test deliberately makes requests fail.
	compacted := c.countStoreRequests(t)
	t.Run("custom resource definition's deletion", c.testDefinitionDeletion)
	t.Run("namespace deletion", c.testNamespaceDeletion)

	c.wantNoFailures(t, "after compaction", compacted, c.countStoreRequests(t))
	c.check(t)
	c.finalLogSize = c.apiserver.logSize(t)
	c.stop(t)
	t.Run("storage log", c.testStorageLog)
	r.addDuration("whole session", now().Sub(began))
}

// workFolder returns a folder for the processes' files. It is kept if the test fails.
func workFolder(t *testing.T) string {
	t.Helper()
	if keep := os.Getenv(envKeep); keep != "" {
		dir, err := filepath.Abs(keep)
		if err != nil {
			t.Fatal(err)
		}
		// Do not start from the data of an earlier run.
		if err := os.Mkdir(dir, 0o700); err != nil {
			t.Fatalf("%s names a folder that must not exist yet: %v", envKeep, err)
		}
		return dir
	}
	dir, err := os.MkdirTemp("", "pebbledash-kube-") //nolint:usetesting // It outlives a failed test.
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("logs and data are kept in %s", dir)
			return
		}
		if err := os.RemoveAll(dir); err != nil {
			t.Log(err)
		}
	})
	return dir
}
