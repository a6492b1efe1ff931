package backups

import (
	"context"
	"crypto/rand"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/pebbledash/pebbledash/pkg/testing/etcdclient"
	"github.com/pebbledash/pebbledash/pkg/testing/ports"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
	"github.com/pebbledash/pebbledash/storage/backup"
)

// shop is a member with one object in the namespace "shop".
type shop struct {
	*server.Server
	t       *testing.T
	client  *clientv3.Client
	program string
	// endpoints is the flag that selects the member.
	endpoints string
}

func newShop(t *testing.T) *shop {
	t.Helper()
	return shopOf(t, server.Config{Binary: server.PebbledashOnly(t).Path})
}

func shopOf(t *testing.T, cfg server.Config) *shop {
	t.Helper()
	m := server.Run(t, cfg)
	return &shop{m, t, etcdclient.New(t, clientv3.Config{}, m.Endpoint()), cfg.Binary, "--endpoints=" + m.Endpoint()}
}

func (s *shop) paint(colour string) int64 {
	return mustPut(s.t, s.client, "/registry/configmaps/shop/settings",
		fmt.Sprintf(`{"apiVersion":"v1","kind":"ConfigMap","metadata":{"name":"settings","namespace":"shop"},"data":{"colour":%q}}`, colour))
}

// follow starts a follower, and returns its URL too.
func (s *shop) follow(r Repository, more ...string) (*Follower, string) {
	addresses, err := ports.Free(1)
	require.NoError(s.t, err)
	f := r.Follow(s.t, append([]string{s.endpoints, "--interval=50ms", "--listen-metrics=" + addresses[0]}, more...)...)
	awaitMetric(s.t, "http://"+addresses[0], "pebbledash_backup_revision")
	return f, "http://" + addresses[0]
}

// awaitMetric waits until a series is at least 1.
func awaitMetric(t *testing.T, url, series string) {
	t.Helper()
	pattern := regexp.MustCompile("\n" + regexp.QuoteMeta(series) + " [1-9]")
	Eventually(t, series+" is set", func(ctx context.Context) error {
		body, err := server.Fetch(ctx, nil, url+"/metrics")
		if err == nil && !pattern.MatchString(body) {
			err = fmt.Errorf("the metrics are %s", body)
		}
		return err
	})
}

const rehearsedMetric = "pebbledash_backup_last_rehearsal_timestamp_seconds"

// withKeys returns a copy of r whose key file joins the given files.
func (r Repository) withKeys(t *testing.T, files ...string) Repository {
	t.Helper()
	var joined []byte
	for _, file := range files {
		content, err := os.ReadFile(file)
		require.NoError(t, err)
		joined = append(joined, content...)
	}
	path := filepath.Join(t.TempDir(), "key")
	require.NoError(t, os.WriteFile(path, joined, 0o600))
	return Repository{r.Program, append(slices.Clone(r.Flags), "--encryption-key-file="+path)}
}

// testKeys rotates to a key that cannot restore. The rehearsals move from the follower to another process.
func testKeys(t *testing.T, b *Bucket) {
	t.Helper()
	s := newShop(t)
	dir := t.TempDir()
	old := filepath.Join(dir, "old")
	complete := filepath.Join(dir, "complete")
	writer := filepath.Join(dir, "writer")
	Repository{Program: s.program}.Run(t, "keygen", old)
	Repository{Program: s.program}.Run(t, "keygen", complete, "--writer="+writer)
	r := Repository{s.program, []string{"--repository=s3://" + BucketName + "/keys", "--s3-sse=AES256"}}.At(b.URL)
	s.paint("red")
	r.withKeys(t, old).Run(t, "create", s.endpoints)
	require.Contains(t, r.withKeys(t, writer, old).Run(t, "create", s.endpoints), backup.KindFull)
	r.withKeys(t, writer, old).Run(t, "prune", "--keep=1")

	writing := r.withKeys(t, writer)
	reading := r.withKeys(t, complete)
	f, _ := s.follow(writing)
	writing.WaitFor(t, s.paint("green"))
	f.End(t, syscall.SIGTERM)
	missed := s.paint("blue")
	f, url := s.follow(writing, "--rehearse-every=100ms")
	require.Len(t, writing.WaitFor(t, s.paint("white")), 1)
	require.Contains(t, reading.Run(t, "rehearse"), ": ok")
	awaitMetric(t, url, rehearsedMetric)
	awaitMetric(t, s.Endpoint(), `pebbledash_gateway_backup_rehearsal_timestamp_seconds{time="last"}`)
	require.NotContains(t, f.End(t, syscall.SIGTERM), "damaged")
	for _, r := range []Repository{reading, writing} {
		require.Contains(t, r.Run(t, "create", s.endpoints), backup.KindIncremental)
	}
	require.Contains(t, reading.Run(t, "restore", fmt.Sprint("--at=", missed), "-n", "shop"), "blue")
	reading.Run(t, "verify")
	_, err := writing.Try(t.Context(), "restore", "latest", "-n", "shop")
	require.ErrorContains(t, err, "can only write")
	_, err = r.withKeys(t, old, writer).Try(t.Context(), "restore", "latest", "-n", "shop")
	require.ErrorContains(t, err, "encrypted with another key")
}

// testReleased restores and continues the repositories that the previous release has written.
func testReleased(t *testing.T, b *Bucket) {
	t.Helper()
	s := shopOf(t, server.Config{Binary: server.PreviousRelease(t)})
	key := filepath.Join(t.TempDir(), "key")
	Repository{Program: s.program}.Run(t, "keygen", key)
	inDirectory := func() Repository { return Repository{s.program, []string{"--repository=" + t.TempDir()}} }
	inBucket := func() Repository {
		return Repository{s.program, []string{"--repository=s3://" + BucketName + "/" + rand.Text()}}.At(b.URL)
	}
	for _, released := range []Repository{inDirectory(), inDirectory().withKeys(t, key), inBucket(), inBucket().withKeys(t, key)} {
		today := Repository{server.PebbledashOnly(t).Path, released.Flags}
		colours := map[string]int64{}
		released.Run(t, "create", s.endpoints)
		f, _ := s.follow(released)
		colours["red"] = s.paint("red")
		released.WaitFor(t, colours["red"])
		f.End(t, syscall.SIGTERM)
		colours["green"] = s.paint("green")
		released.Run(t, "create", s.endpoints)
		require.Contains(t, today.Run(t, "create", s.endpoints), backup.KindIncremental)
		f, url := s.follow(today, "--scratch-dir="+t.TempDir())
		colours["blue"] = s.paint("blue")
		spans := today.WaitFor(t, colours["blue"])
		require.Equal(t, spans[0].Line, spans[len(spans)-1].Line)
		awaitMetric(t, url, rehearsedMetric)
		f.End(t, syscall.SIGTERM)
		for colour, revision := range colours {
			require.Contains(t, today.Run(t, "restore", fmt.Sprint("--at=", revision), "-n", "shop"), colour)
		}
		today.Run(t, "verify")
		released.Run(t, "verify")
	}
}

// A rehearsal finds damage that no listing shows. The follower then takes a full backup, which passes the next one.
func TestRehearsalLeadsToRepair(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	b := newMockBucket(t, mockPolicy{})
	scratch := t.TempDir()
	require.NoError(t, os.MkdirAll(filepath.Join(scratch, "pebbledash-scratch-1", "state"), 0o700)) // as after kill -9
	r := NewRepository(t, s.program, b.URL)
	s.paint("red")
	r.Run(t, "create", s.endpoints)
	b.each("cluster/files/", func(_ string, o *mockObject) { o.content[len(o.content)-1]++ })
	f, url := s.follow(r, "--rehearse-every=200ms", "--scratch-dir="+scratch)
	awaitMetric(t, url, `pebbledash_backup_failures_total{task="rehearsal"}`)
	awaitMetric(t, url, rehearsedMetric)
	require.Contains(t, f.End(t, syscall.SIGTERM), "a stored file is unusable")
	require.Contains(t, r.Run(t, "restore", "latest", "-n", "shop"), "red")
	left, err := os.ReadDir(scratch)
	require.NoError(t, err)
	require.Empty(t, left)
}

// The first increment is archived, and a compaction has left the later changes without segments. The restore must stop
// within a segment, and continue with the second increment.
func TestIncrementAfterSegments(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	s := newShop(t)
	b := newMockBucket(t, mockPolicy{})
	r := NewRepository(t, s.program, b.URL)
	grant := func() clientv3.LeaseID {
		lease, err := s.client.Grant(ctx, 3600)
		require.NoError(t, err)
		return lease.ID
	}
	r.Run(t, "create", s.endpoints)
	f, _ := s.follow(r, "--interval=1h", "--rehearse-every=0") // It stores one more segment when it stops.
	kept := grant()
	revoked := grant()
	_, err := s.client.Put(ctx, "leased", "v", clientv3.WithLease(revoked))
	require.NoError(t, err)
	r.Run(t, "create", s.endpoints)
	s.paint("red")
	if strings.Contains(f.End(t, syscall.SIGTERM), "before shutdown: timed out") {
		t.Skip("the machine is too slow for the last segment")
	}
	_, err = s.client.Revoke(ctx, revoked)
	require.NoError(t, err)
	_, err = s.client.Compact(ctx, s.paint("green"), clientv3.WithCompactPhysical())
	require.NoError(t, err)
	first := b.keys("cluster/files/increments/")[0]
	last := s.paint("blue")
	require.Contains(t, r.Run(t, "create", s.endpoints), backup.KindIncremental)
	b.each(first, func(_ string, o *mockObject) { o.class = "GLACIER" })

	dir := filepath.Join(t.TempDir(), "data")
	urls, err := server.FreeURLs(1)
	require.NoError(t, err)
	r.Run(t, "restore", "latest", "--keep-revisions", "--skip-existing", "--data-dir="+dir,
		"--initial-cluster=default="+urls[0], "--initial-advertise-peer-urls="+urls[0])
	restored := shopOf(t, server.Config{Binary: s.program, DataDir: dir, PeerURL: urls[0]})
	want, err := s.client.HashKV(ctx, s.Endpoint(), last)
	require.NoError(t, err)
	got, err := restored.client.HashKV(ctx, restored.Endpoint(), last)
	require.NoError(t, err)
	require.Equal(t, want.Hash, got.Hash)
	leases, err := restored.client.Leases(ctx)
	require.NoError(t, err)
	require.Equal(t, []clientv3.LeaseStatus{{ID: kept}}, leases.Leases)
}

// TestRestoreToEtcd turns a moment between two backups into a snapshot, and starts etcd from it.
func TestRestoreToEtcd(t *testing.T) {
	if testing.Short() {
		t.Skip("starts etcd")
	}
	t.Parallel()
	s := newShop(t)
	file := filepath.Join(t.TempDir(), "snapshot.db")
	dir := filepath.Join(t.TempDir(), "data")
	r := Repository{s.program, []string{"--repository=" + t.TempDir()}}
	_, err := s.client.RoleAdd(t.Context(), "reader")
	require.NoError(t, err)
	f, _ := s.follow(r, "--rehearse-every=0")
	lease, err := s.client.Grant(t.Context(), 3600)
	require.NoError(t, err)
	_, err = s.client.Put(t.Context(), "/registry/events/shop/e", "v", clientv3.WithLease(lease.ID))
	require.NoError(t, err)
	revision := s.paint("red")
	r.WaitFor(t, s.paint("green"))
	f.End(t, syscall.SIGTERM)
	r.Run(t, "restore", fmt.Sprint("--at=", revision), "--to-snapshot="+file)
	_, err = r.Try(t.Context(), "restore", "latest", "--to-snapshot="+file)
	require.ErrorContains(t, err, "exists")

	urls, err := server.FreeURLs(1)
	require.NoError(t, err)
	out, err := exec.CommandContext(t.Context(), server.Peer(t, "etcdutl").Path, "snapshot", "restore", file, "--data-dir="+dir,
		"--initial-cluster=default="+urls[0], "--initial-advertise-peer-urls="+urls[0]).CombinedOutput()
	require.NoError(t, err, "%s", out)
	etcd := shopOf(t, server.Config{Binary: server.Peer(t, "etcd").Path, DataDir: dir, PeerURL: urls[0]})
	require.Equal(t, keysAt(t, s.Endpoint(), revision), keysAt(t, etcd.Endpoint(), 0))
	ttl, err := etcd.client.TimeToLive(t.Context(), lease.ID)
	require.NoError(t, err)
	require.EqualValues(t, 3600, ttl.GrantedTTL)
	_, err = etcd.client.RoleGet(t.Context(), "reader")
	require.NoError(t, err)
	require.Equal(t, revision+1, etcd.paint("blue"))
}
