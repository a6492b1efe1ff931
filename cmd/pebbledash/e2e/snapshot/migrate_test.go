package snapshot

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/testing/certs"
	"github.com/pebbledash/pebbledash/pkg/testing/etcdclient"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// migration runs "pebbledash migrate".
type migration struct {
	t      *testing.T
	binary string
	flags  []string
	output string
}

func newMigration(t *testing.T, b binaries, from string, to ...string) *migration {
	t.Helper()
	dir := t.TempDir()
	return &migration{
		t: t, binary: b.pebbledash, output: filepath.Join(dir, "migrate.log"),
		flags: []string{"--from=" + from, "--from-user=root:" + password, "--to=" + strings.Join(to, ","), "--to-user=root:" + password, "--work-dir=" + dir},
	}
}

// start runs "pebbledash migrate" in the background, until it is killed or exits.
func (m *migration) start() (kill func(), done <-chan error) {
	m.t.Helper()
	log, err := os.OpenFile(m.output, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	require.NoError(m.t, err)
	cmd := exec.CommandContext(m.t.Context(), m.binary, append([]string{"migrate"}, m.flags...)...)
	cmd.Stdout = log
	cmd.Stderr = log
	require.NoError(m.t, cmd.Start())
	ended := make(chan error, 1)
	go func() { ended <- errors.Join(cmd.Wait(), log.Close()) }()
	m.t.Cleanup(func() {
		if text, err := os.ReadFile(m.output); err == nil && m.t.Failed() {
			m.t.Logf("output of the migration:\n%s", text)
		}
	})
	return func() {
		_ = cmd.Process.Kill()
		require.Error(m.t, <-ended, "the migration exited before it was killed")
	}, ended
}

// try runs "pebbledash migrate" with args to completion, and returns its output.
func (m *migration) try(args ...string) (string, error) {
	m.t.Helper()
	ctx, cancel := context.WithTimeout(m.t.Context(), testTimeout)
	defer cancel()
	out, err := exec.CommandContext(ctx, m.binary, append([]string{"migrate"}, args...)...).CombinedOutput()
	return string(out), err
}

// startPair starts a new etcd as the source of a migration, and a new Pebbledash as its destination.
func startPair(t *testing.T, b binaries) (from, to []memberURLs) {
	t.Helper()
	from = newMemberURLs(t, 1)
	to = newMemberURLs(t, 1)
	startNew(t, b.etcd, from)
	startNew(t, b.pebbledash, to)
	return from, to
}

// startNew starts the members of a new cluster.
func startNew(t *testing.T, binary string, urls []memberURLs) []*server.Server {
	t.Helper()
	members := make([]*server.Server, len(urls))
	errs := make([]error, len(urls))
	folder := t.TempDir()
	var wg sync.WaitGroup
	for i := range urls {
		wg.Go(func() {
			members[i], errs[i] = launch(t.Context(), binary, filepath.Join(folder, fmt.Sprint(i)), urls, i)
		})
	}
	wg.Wait()
	require.NoError(t, errors.Join(errs...))
	t.Cleanup(func() {
		for _, m := range members {
			server.End(t, m)
		}
	})
	return members
}

func waitForRevision(t *testing.T, c *clientv3.Client, revision int64) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	now, err := c.Get(ctx, "\x00")
	require.NoError(t, err)
	for at := now.Header.Revision; at < revision; {
		for r := range c.Watch(ctx, "\x00", clientv3.WithFromKey(), clientv3.WithRev(at+1)) {
			if r.CompactRevision != 0 { // A migration also replays the source's compaction.
				at = r.CompactRevision
				break
			}
			require.NoError(t, r.Err())
			if at = r.Header.Revision; at >= revision {
				return
			}
		}
		require.NoError(t, ctx.Err())
	}
}

// writers make random changes to the source until they are stopped.
type writers struct {
	t    *testing.T
	c    *clientv3.Client
	stop atomic.Bool
	wg   sync.WaitGroup
}

func startWriters(t *testing.T, c *clientv3.Client, n int) *writers {
	t.Helper()
	w := &writers{t: t, c: c}
	w.wg.Go(func() { // Unlike the other writers, this one never waits for a lease to expire.
		for n := 0; !w.stop.Load(); n++ {
			if _, err := c.Put(t.Context(), "steady", fmt.Sprint(n)); err != nil {
				t.Errorf("writing to the source: %v", err)
				return
			}
		}
	})
	for i := range n {
		w.wg.Go(func() { w.write(rand.New(rand.NewPCG(uint64(i), 7))) })
	}
	return w
}

// write makes random changes. Whenever it grants a short lease, it waits for the lease to expire, so that the
// data does not change after write returns.
func (w *writers) write(rng *rand.Rand) {
	ctx := w.t.Context()
	key := func() string { return fmt.Sprint(groupPrefixes[rng.IntN(len(groupPrefixes))], rng.IntN(40)) }
	var leases []clientv3.LeaseID
	for n := 0; !w.stop.Load(); n++ {
		var err error
		switch k := rng.IntN(40); {
		case k < 22:
			_, err = w.c.Put(ctx, key(), strings.Repeat("v", rng.IntN(300)))
		case k < 28:
			_, err = w.c.Delete(ctx, key())
		case k < 32:
			// The four keys must differ, because etcd refuses a transaction that writes a key twice.
			f := groupPrefixes[rng.IntN(len(groupPrefixes))]
			_, err = w.c.Txn(ctx).Then(
				clientv3.OpPut("txn/a", "1"), clientv3.OpPut(f+"b", "2"), clientv3.OpDelete("plain/c"), clientv3.OpPut("txn/d", "3"),
			).Commit()
		case k == 32:
			f := groupPrefixes[rng.IntN(len(groupPrefixes))]
			for i := 0; i < 150 && err == nil; i++ {
				_, err = w.c.Put(ctx, fmt.Sprintf("%smany/%d", f, i), "x")
			}
			if err == nil {
				_, err = w.c.Delete(ctx, f+"many/", clientv3.WithPrefix())
			}
		case k == 33:
			var l *clientv3.LeaseGrantResponse
			if l, err = w.c.Grant(ctx, int64(3600+n)); err == nil {
				leases = append(leases, l.ID)
			}
		case k < 38 && len(leases) > 0:
			_, err = w.c.Put(ctx, key(), "leased", clientv3.WithLease(leases[rng.IntN(len(leases))]))
		case k == 38 && len(leases) > 2:
			_, err = w.c.Revoke(ctx, leases[0])
			leases = leases[1:]
		case k == 39 && n%10 == 0:
			err = w.expireLease(fmt.Sprint("short/", n))
		}
		if err != nil {
			w.t.Errorf("writing to the source: %v", err)
			return
		}
	}
}

// expireLease grants a lease of one second, and waits until it expires.
func (w *writers) expireLease(key string) error {
	ctx := w.t.Context()
	l, err := w.c.Grant(ctx, 1)
	if err != nil {
		return err
	}
	events := w.c.Watch(ctx, key) // watch from the current revision: older ones may be compacted at any time
	if _, err := w.c.Put(ctx, key, "1", clientv3.WithLease(l.ID)); errors.Is(err, rpctypes.ErrLeaseNotFound) {
		return nil // On a busy machine the lease may expire before the put.
	} else if err != nil {
		return err
	}
	for r := range events {
		if err := r.Err(); err != nil {
			return err
		}
		for _, e := range r.Events {
			if e.Type == clientv3.EventTypeDelete {
				return nil
			}
		}
	}
	return ctx.Err()
}

func (w *writers) finish() {
	w.stop.Store(true)
	w.wg.Wait()
}

func revisionOf(t *testing.T, c *clientv3.Client) int64 {
	t.Helper()
	r, err := c.Get(t.Context(), "\x00")
	require.NoError(t, err)
	return r.Header.Revision
}

// compact compacts the store, and keeps the given number of past revisions.
func compact(t *testing.T, c *clientv3.Client, back int64) {
	t.Helper()
	_, err := c.Compact(t.Context(), revisionOf(t, c)-back)
	require.NoError(t, err)
}

// TestMigration migrates from etcd to three Pebbledash members while clients write to etcd. Meanwhile it kills the
// migrate command and one member.
func TestMigration(t *testing.T) {
	if testing.Short() {
		t.Skip("starts four members")
	}
	b := findBinaries(t)
	from := newMemberURLs(t, 1)
	to := newMemberURLs(t, 3)
	startNew(t, b.etcd, from)
	old := client(t, from[0].client, "")
	fillKeys(t, old)
	addUsers(t, old)
	old = client(t, from[0].client, "root")
	members := startNew(t, b.pebbledash, to)

	w := startWriters(t, old, 4)
	m := newMigration(t, b, from[0].client, to[0].client, to[1].client, to[2].client)
	kill, _ := m.start()
	anonymous := client(t, to[1].client, "")
	require.NoError(t, etcdclient.Retry(t.Context(), func(ctx context.Context) error {
		_, err := anonymous.Authenticate(ctx, "root", password)
		return err
	}), "the users come first")
	clients := make([]*clientv3.Client, 3)
	for i, u := range to {
		clients[i] = client(t, u.client, "root")
	}
	waitForRevision(t, clients[1], 3)
	kill() // possibly while it replays the snapshot
	kill, _ = m.start()
	waitForRevision(t, clients[1], revisionOf(t, old))

	_, err := clients[1].Put(t.Context(), "foreign", "1")
	require.Equal(t, codes.FailedPrecondition, status.Code(err), "%v", err)
	require.ErrorContains(t, err, "a migration from "+from[0].client)
	_, err = clients[2].Grant(t.Context(), 60)
	require.Equal(t, codes.FailedPrecondition, status.Code(err), "%v", err)
	_, err = clients[2].Compact(t.Context(), 2)
	require.ErrorContains(t, err, "a migration from")
	_, err = clients[2].UserAdd(t.Context(), "root", password)
	require.ErrorContains(t, err, "a migration from")

	compact(t, old, 100)
	waitForRevision(t, clients[1], revisionOf(t, old)+300)
	kill()
	// Pretend that migrate was killed after replaying the snapshot and before removing the snapshot's file.
	now, err := old.Get(t.Context(), "\x00")
	require.NoError(t, err)
	left := fmt.Sprintf("pebbledash-migrate-%x.db", now.Header.ClusterId)
	require.NoError(t, os.WriteFile(filepath.Join(filepath.Dir(m.output), left), nil, 0o600))
	require.NoError(t, members[0].Kill())
	_, done := m.start()
	waitForRevision(t, clients[1], revisionOf(t, old)+300)
	require.NoError(t, members[0].Restart(t.Context()))
	require.NoError(t, members[1].Kill())
	waitForRevision(t, clients[2], revisionOf(t, old)+300)
	require.NoError(t, members[1].Restart(t.Context()))

	out, err := m.try(append([]string{"finish"}, m.flags...)...)
	require.Error(t, err, out)
	require.Contains(t, out, "still be writing to the source")
	w.finish()
	compact(t, old, 150)
	out, err = m.try(append([]string{"finish"}, m.flags...)...)
	require.NoError(t, err, out)
	require.Contains(t, out, "finished: both clusters are at revision")
	require.NoError(t, <-done, "the mirror must exit cleanly after finish")
	want := readClientView(t, from[0].client)
	require.NotEmpty(t, want.Leases)
	for _, u := range to {
		requireSameView(t, want, readClientView(t, u.client), "after the migration")
	}
	r, err := client(t, to[2].client, "root").Put(t.Context(), "new", "1")
	require.NoError(t, err)
	require.Equal(t, want.Revision+1, r.Header.Revision)
	out, err = m.try("status", "--to="+to[1].client, "--to-user=root:"+password)
	require.NoError(t, err)
	require.Contains(t, out, fmt.Sprint("was finished at revision ", want.Revision))
	out, err = m.try(m.flags...)
	require.Error(t, err)
	require.Contains(t, out, "there is nothing left to copy")
	entries, err := os.ReadDir(filepath.Dir(m.output))
	require.NoError(t, err)
	require.Len(t, entries, 1, "the snapshot was not removed: %v", entries)
}

// TestMigrationIsRefused checks the conditions under which a migration does not start or finish.
func TestMigrationIsRefused(t *testing.T) {
	if testing.Short() {
		t.Skip("starts three members")
	}
	b := findBinaries(t)
	one := newMemberURLs(t, 1)
	other := newMemberURLs(t, 1)
	to := newMemberURLs(t, 1)
	startNew(t, b.etcd, one)
	startNew(t, b.etcd, other)
	startNew(t, b.pebbledash, to)
	source := client(t, one[0].client, "")
	second := client(t, other[0].client, "")
	dst := client(t, to[0].client, "")
	for _, c := range []*clientv3.Client{source, second} {
		_, err := c.Put(t.Context(), "a", "1")
		require.NoError(t, err)
	}
	m := newMigration(t, b, one[0].client, to[0].client)
	refused := func(text string, args ...string) {
		t.Helper()
		out, err := m.try(args...)
		require.Error(t, err, out)
		require.Contains(t, out, text)
	}
	refused("no migration is running", append([]string{"finish"}, m.flags...)...)
	refused("no migration is running", "abort", "--to="+to[0].client)
	lease, err := dst.Grant(t.Context(), 60)
	require.NoError(t, err)
	refused("1 leases", m.flags...)
	left, err := filepath.Glob(filepath.Join(filepath.Dir(m.output), "*.db"))
	require.NoError(t, err)
	require.Empty(t, left, "the source's snapshot holds its Secrets, and no later run can use it")
	_, err = dst.Revoke(t.Context(), lease.ID)
	require.NoError(t, err)
	refused("the same cluster ID", "--from="+to[0].client, "--to="+to[0].client, "--work-dir="+t.TempDir())

	_, ended := m.start()
	waitForRevision(t, dst, 2)
	refused("a migration from "+one[0].client, "--from="+other[0].client, "--to="+to[0].client, "--work-dir="+t.TempDir())

	out, err := m.try("abort", "--dry-run", "--to="+to[0].client)
	require.NoError(t, err, out)
	require.Contains(t, out, "would abort the migration from "+one[0].client)
	out, err = m.try("abort", "--to="+to[0].client)
	require.NoError(t, err, out)
	select {
	case err := <-ended:
		require.Error(t, err)
	case <-clock.Real{}.After(testTimeout):
		t.Fatal("the migration of an idle source has not noticed the abort")
	}
	_, err = dst.Put(t.Context(), "b", "1")
	require.NoError(t, err)
	refused("it has reached revision 3", m.flags...)
}

// TestMigrationKeepsLeases checks that no lease expires at the destination during a migration, and that each lease has
// its full TTL at the end.
func TestMigrationKeepsLeases(t *testing.T) {
	if testing.Short() {
		t.Skip("starts two members")
	}
	b := findBinaries(t)
	from, to := startPair(t, b)
	source := client(t, from[0].client, "")
	dst := client(t, to[0].client, "")
	const ttl = 5
	lease, err := source.Grant(t.Context(), ttl)
	require.NoError(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	alive, err := source.KeepAlive(ctx, lease.ID)
	require.NoError(t, err)
	_, err = source.Put(ctx, "held", "1", clientv3.WithLease(lease.ID))
	require.NoError(t, err)
	m := newMigration(t, b, from[0].client, to[0].client)
	kill, _ := m.start()
	waitForRevision(t, dst, 2)
	clk := clock.Real{}
	began := clk.Now()
	for range alive {
		if clk.Since(began) > 2*ttl*time.Second {
			break
		}
	}
	kill()
	got, err := dst.TimeToLive(ctx, lease.ID)
	require.NoError(t, err)
	require.EqualValues(t, ttl, got.TTL)
	out, err := m.try(append([]string{"finish"}, m.flags...)...)
	require.NoError(t, err, out)
	require.Contains(t, out, "both clusters are at revision 2 (")
	// The lease is not renewed at the destination, so it expires there.
	for r := range dst.Watch(ctx, "held", clientv3.WithRev(3)) {
		require.NoError(t, r.Err())
		require.Equal(t, clientv3.EventTypeDelete, r.Events[0].Type)
		break
	}
}

// TestMigrationOfLargeRevisions migrates a deletion so large that it arrives in several messages. The deletion is the
// source's last change.
func TestMigrationOfLargeRevisions(t *testing.T) {
	if testing.Short() {
		t.Skip("starts four members")
	}
	b := findBinaries(t)
	for name, binary := range map[string]string{"etcd": b.etcd, "pebbledash": b.pebbledash} {
		t.Run(name, func(t *testing.T) {
			from := newMemberURLs(t, 1)
			to := newMemberURLs(t, 1)
			startNew(t, binary, from)
			startNew(t, b.pebbledash, to)
			source := client(t, from[0].client, "")
			dst := client(t, to[0].client, "")
			// Deleting these keys must produce a watch response large enough to be fragmented. Use long keys rather
			// than more keys, because etcd is slow to fragment a response with many events.
			const (
				keys   = 3000
				atOnce = 100
			)
			for i := 0; i < keys; i += atOnce {
				var puts []clientv3.Op
				for n := range atOnce {
					puts = append(puts, clientv3.OpPut(fmt.Sprintf("many/%01000d", i+n), ""))
				}
				_, err := source.Txn(t.Context()).Then(puts...).Commit()
				require.NoError(t, err)
			}
			m := newMigration(t, b, from[0].client, to[0].client)
			_, done := m.start()
			waitForRevision(t, dst, revisionOf(t, source))
			deleted, err := source.Delete(t.Context(), "many/", clientv3.WithPrefix())
			require.NoError(t, err)
			require.EqualValues(t, keys, deleted.Deleted)
			waitForRevision(t, dst, deleted.Header.Revision)
			out, err := m.try(append([]string{"finish"}, m.flags...)...)
			require.NoError(t, err, out)
			require.NoError(t, <-done)
			left, err := dst.Get(t.Context(), "many/", clientv3.WithPrefix(), clientv3.WithCountOnly())
			require.NoError(t, err)
			require.Zero(t, left.Count)
		})
	}
}

// TestMigrationOverTLS migrates between two clusters that require client certificates. Each cluster has its own
// certificate authority. If the command is run without a certificate, it must explain why it gets no answer.
func TestMigrationOverTLS(t *testing.T) {
	b := findBinaries(t)
	secured := func(binary string) (memberURLs, *certs.Authority) {
		u := newMemberURLs(t, 1)[0]
		u.client = strings.Replace(u.client, "http:", "https:", 1)
		ca, err := certs.New(t.TempDir(), "clients of "+u.client)
		require.NoError(t, err)
		require.NoError(t, ca.Issue("server", "server", "127.0.0.1"))
		require.NoError(t, ca.Issue("client", "client"))
		s, err := launch(t.Context(), binary, filepath.Join(t.TempDir(), "m"), []memberURLs{u}, 0,
			"--cert-file="+ca.Path("server.crt"), "--key-file="+ca.Path("server.key"),
			"--trusted-ca-file="+ca.Path("ca.crt"), "--client-cert-auth")
		require.NoError(t, err)
		t.Cleanup(func() { require.NoError(t, s.Kill()) })
		return u, ca
	}
	connect := func(u memberURLs, ca *certs.Authority) *clientv3.Client {
		config, err := ca.Client("client")
		require.NoError(t, err)
		return etcdclient.New(t, clientv3.Config{TLS: config, DialTimeout: testTimeout}, u.client)
	}
	from, fromCA := secured(b.etcd)
	to, toCA := secured(b.pebbledash)
	old := connect(from, fromCA)
	next := connect(to, toCA)
	fillKeys(t, old)

	m := newMigration(t, b, from.client, to.client)
	m.flags = []string{"--from=" + from.client, "--to=" + to.client, "--work-dir=" + t.TempDir()}
	out, err := m.try("status", "--to="+to.client)
	require.Error(t, err)
	require.Contains(t, out, "certificate")
	for _, side := range []struct {
		name string
		ca   *certs.Authority
	}{{"from", fromCA}, {"to", toCA}} {
		m.flags = append(m.flags, "--"+side.name+"-cacert="+side.ca.Path("ca.crt"),
			"--"+side.name+"-cert="+side.ca.Path("client.crt"), "--"+side.name+"-key="+side.ca.Path("client.key"))
	}
	_, done := m.start()
	waitForRevision(t, next, revisionOf(t, old))
	_, err = old.Put(t.Context(), "late", "1")
	require.NoError(t, err)
	waitForRevision(t, next, revisionOf(t, old))
	out, err = m.try(append([]string{"finish"}, m.flags...)...)
	require.NoError(t, err, out)
	require.NoError(t, <-done)
	want, err := old.Get(t.Context(), "\x00", clientv3.WithFromKey())
	require.NoError(t, err)
	got, err := next.Get(t.Context(), "\x00", clientv3.WithFromKey())
	require.NoError(t, err)
	require.Equal(t, fmt.Sprint(want.Kvs), fmt.Sprint(got.Kvs))
	require.Equal(t, want.Header.Revision, got.Header.Revision)
}
