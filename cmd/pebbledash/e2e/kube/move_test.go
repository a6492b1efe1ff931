//go:build linux

package kube

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sync/errgroup"

	"github.com/pebbledash/pebbledash/pkg/testing/kubeclient"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
	"github.com/pebbledash/pebbledash/pkg/testing/server/subprocess"
)

const (
	// envMove names the variable that sets the size of TestMove's etcd, in MB.
	envMove = "PEBBLEDASH_KUBE_MOVE_MB"
	// Ballast is random data that fills etcd. kube-apiserver does not cache it, because its keys belong to no resource.
	ballastPrefix = productionPrefix + "/ballast/"
	ballastBytes  = 125_000
	// moveTimeout is the timeout for steps that read all data.
	moveTimeout = 30 * time.Minute
)

// move is a Kubernetes cluster that the test migrates from one store to another.
type move struct {
	*cluster
	megabytes int
	// changeCount counts the calls of change.
	changeCount int
}

// movedStore is the source or the destination of a move.
type movedStore struct {
	*process
	client    *clientv3.Client
	url, data string
}

// TestMove moves kube-apiserver's data from etcd to Pebbledash with the migrate command, and back with a snapshot.
// Leases expire throughout the test.
func TestMove(t *testing.T) {
	if os.Getenv(envRun) != "1" || os.Getenv(envMove) == "" {
		t.Skipf("copies gigabytes: use `make kube-move`, or set %s=1 and %s", envRun, envMove)
	}
	m := newMove(t)
	old := m.serve(t, server.Peer(t, "etcd").Path, 0, "--unsafe-no-fsync")
	m.timed("etcd: filling", func() { m.fill(t, old) })
	m.useStore(t, old)
	waitFor(t, "the namespace", func() bool {
		_, err := m.api.create(t.Context(), "/api/v1/namespaces", object{APIVersion: "v1", Kind: "Namespace", Metadata: metadata{Name: nsStorm}})
		return err == nil || kubeclient.HasCode(err, http.StatusConflict)
	})
	stopWrites := m.write(t)
	ours := m.serve(t, m.bin.store, 1, "--etcd-prefix="+m.prefix())
	flags := []string{"--from=" + old.url, "--to=" + ours.url, "--work-dir=" + m.dir}
	for _, flag := range m.memberFlags(0)[1:] {
		flags = append(flags, "--from"+flag[1:], "--to"+flag[1:])
	}
	mirror := m.copyWithPauses(t, old, ours, flags)

	old.addExpiringKeys(t)
	stopWrites()
	objects := m.configMaps(t)
	m.timed("over: without kube-apiserver", func() {
		m.apiserver.kill(t)
		stopped := old.revision(t)
		waitFor(t, "a lease to expire", func() bool { return old.revision(t) > stopped })
		before := old.revision(t)
		mirror.exitExpected.Store(true)
		m.timed("over: finish", func() { runProgram(t, m.bin.store, append([]string{"migrate", "finish"}, flags...)...) })
		m.report.add("over: leases that expired during finish", fmt.Sprint(old.revision(t)-before))
		m.useStore(t, ours)
	})
	<-mirror.Exited
	require.True(t, mirror.Cmd.ProcessState.Success(), "%v\n%s", mirror.Cmd.ProcessState, subprocess.LogTail(mirror.log))
	old.kill(t)
	require.NoError(t, os.RemoveAll(old.data))
	m.verify(t, ours, objects)
	objects = m.configMaps(t)
	m.verify(t, m.moveBackToEtcd(t, ours), objects)
}

func newMove(t *testing.T) *move {
	t.Helper()
	b, err := decodeBinaries(os.Getenv(envChildBinaries))
	require.NoError(t, err)
	dir := workFolder(t)
	c := &cluster{t: t, layout: layouts[0], dir: dir, bin: b, creds: newCredentials(t, dir), report: &report{}}
	admin := c.creds.addUser(t, "admin", "system:masters")
	c.creds.writeTokens(t)
	c.api = newAPI(apiURL, admin, c.creds.ca)
	t.Cleanup(func() { t.Logf("\n%s", c.report) })
	return &move{cluster: c, megabytes: stormSize(t, envMove, 0)}
}

func runProgram(t *testing.T, program string, args ...string) {
	t.Helper()
	out, err := exec.CommandContext(t.Context(), program, args...).CombinedOutput()
	require.NoError(t, err, "%s", out)
}

func (m *move) timed(what string, step func()) {
	began := now()
	step()
	m.report.addDuration(what, now().Sub(began))
	m.t.Logf("%s: %s", what, now().Sub(began))
}

// dataDirAndFlags returns the data directory of store i, and the flags that are needed both to start it and to restore
// it.
func (m *move) dataDirAndFlags(i int) (data string, flags []string) {
	data = filepath.Join(m.dir, fmt.Sprint("data-", i))
	peer := "http://" + address(peerPort, i)
	return data, []string{"--name=m", "--data-dir=" + data, "--initial-cluster=m=" + peer, "--initial-advertise-peer-urls=" + peer}
}

// serve starts store i.
func (m *move) serve(t *testing.T, program string, i int, more ...string) *movedStore {
	t.Helper()
	data, flags := m.dataDirAndFlags(i)
	url := m.scheme() + address(clientPort, i)
	p := startProcess(t, m.dir, fmt.Sprint("store-", i), program, append(append(flags, more...),
		"--cert-file="+m.creds.path("server.crt"), "--key-file="+m.creds.path("server.key"),
		"--trusted-ca-file="+m.creds.path("ca.crt"), "--client-cert-auth",
		"--listen-client-urls="+url, "--advertise-client-urls="+url, "--listen-peer-urls=http://"+address(peerPort, i),
		fmt.Sprint("--quota-backend-bytes=", int64(m.megabytes+1000)*2_000_000))...)
	p.waitLog(t, 0, "ready to serve client requests", moveTimeout)
	return &movedStore{p, m.storeClient(t, url), url, data}
}

// retryTimeouts retries a request while it times out, which happens with a large etcd on a busy machine.
func retryTimeouts[R any](request func() (R, error)) (R, error) {
	for {
		if r, err := request(); !errors.Is(err, rpctypes.ErrTimeout) {
			return r, err
		}
	}
}

func (s *movedStore) revision(t *testing.T) int64 {
	t.Helper()
	r, err := s.client.Get(t.Context(), "x")
	require.NoError(t, err)
	return r.Header.Revision
}

// addExpiringKeys adds keys with leases, to imitate Kubernetes events. For the next ten minutes, one of the
// leases expires every second.
func (s *movedStore) addExpiringKeys(t *testing.T) {
	t.Helper()
	var all errgroup.Group
	for ttl := range int64(600) {
		all.Go(func() error {
			lease, err := retryTimeouts(func() (*clientv3.LeaseGrantResponse, error) { return s.client.Grant(t.Context(), ttl+1) })
			if err == nil {
				_, _ = s.client.Put(t.Context(), fmt.Sprint("/expiring/", ttl), "", clientv3.WithLease(lease.ID)) // The lease may have expired.
			}
			return err
		})
	}
	require.NoError(t, all.Wait())
}

func ballastKey(i int) string { return fmt.Sprintf("%s%08d", ballastPrefix, i) }

func (m *move) ballastKeyCount() int { return m.megabytes * (1_000_000 / ballastBytes) }

func (m *move) fill(t *testing.T, s *movedStore) {
	t.Helper()
	var puts errgroup.Group
	puts.SetLimit(32)
	for i := range m.ballastKeyCount() {
		puts.Go(func() error {
			value := make([]byte, ballastBytes)
			_, _ = rand.Read(value)
			_, err := retryTimeouts(func() (*clientv3.PutResponse, error) { return s.client.Put(t.Context(), ballastKey(i), string(value)) })
			return err
		})
	}
	require.NoError(t, puts.Wait())
	status, err := s.client.Status(t.Context(), s.url)
	require.NoError(t, err)
	m.report.add("etcd: size in use", fmt.Sprint(status.DbSizeInUse/1_000_000, " MB"))
}

// useStore starts kube-apiserver on the store s.
func (m *move) useStore(t *testing.T, s *movedStore) {
	t.Helper()
	// An etcd compaction reads all data, so lengthen the compaction interval in proportion to the data size.
	interval := compactionInterval + time.Duration(m.megabytes)*5*time.Millisecond
	// The first argument is the cluster's own --etcd-servers.
	args := append(m.apiserverArgs()[1:], "--etcd-servers="+s.url, "--etcd-compaction-interval="+interval.String())
	m.apiserver = startProcess(t, m.dir, "kube-apiserver", m.bin.apiserver, args...)
	m.waitReady(t, moveTimeout)
}

// change creates an event and a config map, and every other time deletes an older config map.
func (m *move) change(ctx context.Context) error {
	m.changeCount++
	if _, err := m.api.create(ctx, stormPath("events"), stormEvent(m.changeCount)); err != nil {
		return err
	}
	name := strconv.Itoa(m.changeCount)
	_, err := m.api.create(ctx, stormPath("configmaps"), object{APIVersion: "v1", Kind: "ConfigMap", Metadata: metadata{Name: name}})
	if err == nil && m.changeCount%2 == 0 {
		_, err = m.api.delete(ctx, stormPath(fmt.Sprint("configmaps/", m.changeCount/2)), nil)
	}
	if kubeclient.HasCode(err, http.StatusNotFound) {
		return nil // The config map to delete was never created.
	}
	return err
}

// write makes changes until stop is called.
func (m *move) write(t *testing.T) (stop func()) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	var writer sync.WaitGroup
	failed := 0
	writer.Go(func() {
		for ; ctx.Err() == nil; pause(ctx) {
			if m.change(t.Context()) != nil {
				failed++
			}
		}
	})
	return func() {
		cancel()
		writer.Wait()
		m.report.add("over: changes during the copy", fmt.Sprintf("%d, of which %d failed", m.changeCount, failed))
	}
}

// movePauses is how many times the test kills the migrate command during the initial copy. After each kill the test
// deletes one key under ballastPrefix.
const movePauses = 2

// copyWithPauses runs the migrate command, and interrupts its initial copy movePauses times. It returns the running
// process once the destination has caught up.
func (m *move) copyWithPauses(t *testing.T, from, to *movedStore, flags []string) (mirror *process) {
	t.Helper()
	start := func() {
		mirror = startProcess(t, m.dir, "migrate", m.bin.store, append([]string{"migrate"}, flags...)...)
	}
	for i := range movePauses {
		m.timed(fmt.Sprint("over: copying, part ", i+1), func() {
			start()
			poll(t, moveTimeout, "a part of the copy", func(context.Context) bool {
				mirror.check(t)
				return to.revision(t) > int64(m.ballastKeyCount()*(i+1)/(movePauses+1))
			})
			mirror.kill(t)
		})
		require.Less(t, to.revision(t), int64(m.ballastKeyCount()), "the copy was not interrupted: choose a greater size")
		// While the migrate command is not running, delete a key in etcd. Then wait until kube-apiserver has compacted
		// etcd past the deletion.
		deleted, err := retryTimeouts(func() (*clientv3.DeleteResponse, error) { return from.client.Delete(t.Context(), ballastKey(i)) })
		require.NoError(t, err)
		poll(t, moveTimeout, "kube-apiserver's compaction", func(ctx context.Context) bool {
			_, err := from.client.Get(ctx, "x", clientv3.WithRev(deleted.Header.Revision))
			return errors.Is(err, rpctypes.ErrCompacted)
		})
	}
	m.timed("over: copying, last part", func() {
		start()
		mirror.waitLog(t, 0, "in step", moveTimeout)
	})
	return mirror
}

// moveBackToEtcd moves the data from Pebbledash to a new etcd, and compares all keys.
func (m *move) moveBackToEtcd(t *testing.T, ours *movedStore) (etcd *movedStore) {
	t.Helper()
	m.apiserver.kill(t)
	last := ours.revision(t)
	var want, got *clientv3.HashKVResponse
	m.timed("back: without kube-apiserver", func() {
		file := filepath.Join(m.dir, "back.db")
		m.timed("back: snapshot save", func() {
			runProgram(t, server.Peer(t, "etcdctl").Path, append(m.memberFlags(0)[1:], "--endpoints="+ours.url, "snapshot", "save", file)...)
		})
		_, flags := m.dataDirAndFlags(2)
		m.timed("back: etcdutl snapshot restore", func() {
			runProgram(t, server.Peer(t, "etcdutl").Path, append([]string{"snapshot", "restore", file}, flags...)...)
		})
		require.NoError(t, os.Remove(file))
		etcd = m.serve(t, server.Peer(t, "etcd").Path, 2)
		var both errgroup.Group
		both.Go(func() (err error) { want, err = ours.client.HashKV(t.Context(), ours.url, last); return err })
		both.Go(func() (err error) { got, err = etcd.client.HashKV(t.Context(), etcd.url, last); return err })
		require.NoError(t, both.Wait())
		m.useStore(t, etcd)
	})
	require.Equal(t, want.Hash, got.Hash)
	return etcd
}

// configMaps returns the resource versions of the config maps, by name.
func (m *move) configMaps(t *testing.T) dict {
	t.Helper()
	versions := dict{}
	waitFor(t, "the list of config maps", func() bool {
		list, err := m.api.get(t.Context(), stormPath("configmaps"))
		for i := 0; err == nil && i < len(list.Items); i++ {
			versions[list.Items[i].Metadata.Name] = list.Items[i].Metadata.ResourceVersion
		}
		return err == nil
	})
	require.NotEmpty(t, versions)
	return versions
}

// verify checks that the config maps have the resource versions in want, that events expire, and that writes work.
func (m *move) verify(t *testing.T, s *movedStore, want dict) {
	t.Helper()
	require.Equal(t, want, m.configMaps(t))
	ballast, err := s.client.Get(t.Context(), ballastPrefix, clientv3.WithPrefix(), clientv3.WithCountOnly())
	require.NoError(t, err)
	require.EqualValues(t, m.ballastKeyCount()-movePauses, ballast.Count)
	waitFor(t, "the events to expire", func() bool {
		events, err := m.api.get(t.Context(), stormPath("events"))
		return err == nil && len(events.Items) == 0
	})
	for range 20 {
		require.NoError(t, m.change(t.Context()))
	}
	m.report.add("config maps checked in "+s.name, strconv.Itoa(len(want)))
}
