//go:build linux

package kube

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/e2e/backups"
)

// envFollow names the variable that sets how long TestBackups runs.
const envFollow = "PEBBLEDASH_KUBE_FOLLOW"

// maxBackupLag is how far the backups may lag behind the cluster. A restore must bring back all older writes.
const maxBackupLag = 10 * time.Second

// backupCluster is a cluster that "pebbledash backup follow" backs up continuously.
type backupCluster struct {
	*cluster
	repository backups.Repository
	proxy      *backups.Proxy
	follower   *backups.Follower
}

// TestBackups checks that continuous backups of a busy cluster survive faults, and can be restored.
func TestBackups(t *testing.T) {
	if os.Getenv(envRun) != "1" || os.Getenv(envFollow) == "" || targetIsEtcd() {
		t.Skip("follows a cluster for ten minutes: use `make kube-backup`")
	}
	length, err := time.ParseDuration(os.Getenv(envFollow))
	require.NoError(t, err)
	b, err := decodeBinaries(os.Getenv(envChildBinaries))
	require.NoError(t, err)
	bucket := backups.RunBucket(t)
	c := backupCluster{
		cluster:    startCluster(t, layout{members: 3, flags: []string{backups.WholeHistory}}, workFolder(t), b, &report{}),
		repository: backups.NewRepository(t, b.store, bucket.URL), proxy: bucket.NewProxy(t),
	}
	c.proxy.Start()
	c.follow(t)
	c.kubectl(t, "create", "namespace", nsShop)
	c.kubectl(t, "-n", nsShop, "create", "deployment", "web", "--image="+image+":1", "--replicas=2")
	ctx, stopLoad := context.WithCancel(t.Context())
	var loading sync.WaitGroup
	defer loading.Wait()
	defer stopLoad()
	loading.Go(func() { c.churn(ctx) })

	// The last member is never killed, so its history is complete.
	witness := c.storeClient(t, c.endpoints(clientPort)[2])
	c.repository.WaitFor(t, c.revisionNow(t))
	c.withFaults(t, length)
	spans := c.repository.WaitFor(t, c.revisionNow(t))
	t.Logf("%d requests to the bucket have failed\n%s", c.proxy.Failed(), c.repository.Run(t, "list"))
	// Restore 20 revisions, and compare each with the witness's history.
	c.repository.CompareMoments(t, witness, spans, 20)
	c.destroyAndRestore(t)
	stopLoad()
	c.follower.End(t, syscall.SIGTERM)
	t.Log("\n" + c.repository.Run(t, "verify"))
	c.stop(t)
}

func (c *backupCluster) follow(t *testing.T) {
	t.Helper()
	c.follower = c.repository.At(c.proxy.URL).Follow(t, append(c.memberFlags(0)[1:],
		"--endpoints="+strings.Join(c.endpoints(clientPort), ","), "--incremental-every=30s", "--full-every=3m")...)
}

// churn creates and deletes config maps, and scales a deployment, until ctx ends. It ignores failures.
func (c *cluster) churn(ctx context.Context) {
	for i := 0; ctx.Err() == nil; i++ {
		step, cancel := context.WithTimeout(ctx, 5*time.Second)
		_, _ = c.api.create(step, configMaps(nsShop), newConfigMap(fmt.Sprint("churn-", i), dict{"text": strings.Repeat("stone ", 200)}))
		_, _ = c.api.delete(step, fmt.Sprint(configMaps(nsShop), "/churn-", i-200), nil)
		if i%100 == 0 {
			_, _ = c.api.patch(step, "/apis/apps/v1/namespaces/"+nsShop+"/deployments/web", fmt.Sprintf(`{"spec":{"replicas":%d}}`, 2+i/100%4))
		}
		cancel()
		pauseFor(ctx, 20*time.Millisecond)
	}
}

// withFaults injects one fault after another for the given duration. It injects each fault at least once.
func (c *backupCluster) withFaults(t *testing.T, length time.Duration) {
	t.Helper()
	failing := func(share float64, d time.Duration) {
		c.proxy.Fail(share)
		pauseFor(t.Context(), d)
		c.proxy.Fail(0)
	}
	for began, round := now(), 0; round == 0 || now().Sub(began) < length; round++ {
		for _, fault := range []func(){
			func() { failing(0.5, 15*time.Second) },
			func() {
				m := c.store[round%2]
				m.process.kill(t)
				pauseFor(t.Context(), 3*time.Second)
				c.startStore(t, m)
			},
			func() {
				c.follower.End(t, os.Kill)
				c.follow(t)
			},
			// Make the bucket fail for so long that kube-apiserver compacts changes that are not backed up yet.
			func() { failing(1, 2*compactionInterval+5*time.Second) },
		} {
			fault()
			c.waitReady(t, stepTimeout)
			c.repository.WaitFor(t, c.revisionNow(t))
			pauseFor(t.Context(), length/40)
		}
	}
}

// destroyAndRestore destroys all members and their disks, and restores them as described in docs/operations/backup.md.
func (c *backupCluster) destroyAndRestore(t *testing.T) {
	t.Helper()
	c.kubectl(t, "-n", nsShop, "create", "configmap", "before-the-disaster")
	pauseFor(t.Context(), maxBackupLag)
	lost := now()
	c.follower.End(t, os.Kill)
	for _, m := range c.store {
		m.process.kill(t)
		require.NoError(t, os.RemoveAll(filepath.Join(c.dir, m.name+".data")))
	}
	c.apiserver.kill(t)

	spans := c.repository.WaitFor(t, 1)
	newest := spans[len(spans)-1]
	t.Logf("the repository ends %v before the disaster", lost.Sub(newest.To.Time))
	for _, m := range c.store {
		args := []string{"restore", "--line=" + newest.Line, "--at=" + formatRevision(newest.To.Revision)}
		for _, arg := range m.args {
			if strings.HasPrefix(arg, "--name=") || strings.HasPrefix(arg, "--data-dir=") || strings.HasPrefix(arg, "--initial-") {
				args = append(args, arg)
			}
		}
		c.repository.Run(t, args...)
	}
	c.startStore(t, c.store...)
	c.follow(t)
	c.apiserver = startProcess(t, c.dir, "kube-apiserver", c.bin.apiserver, c.apiserverArgs()...)
	c.waitReady(t, stepTimeout)
	t.Logf("kube-apiserver is ready %v after the disaster", now().Sub(lost))

	// The controllers, the scheduler and the nodes were not restarted, and must still work.
	c.kubectl(t, "-n", nsShop, "get", "configmap", "before-the-disaster")
	c.kubectl(t, "-n", nsShop, "create", "deployment", "after", "--image="+image+":1", "--replicas=2")
	c.kubectl(t, "-n", nsShop, "rollout", "status", "deployment/after", "--timeout=3m")
	c.check(t)
	spans = c.repository.WaitFor(t, c.revisionNow(t))
	require.NotEqual(t, newest.Line, spans[len(spans)-1].Line)
}
