package snapshot

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/pebbledash/pebbledash/pkg/testing/etcdclient"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

const (
	testTimeout = 60 * time.Second
	password    = "secret"
)

// binaries holds the paths of the programs that the tests run.
type binaries struct{ pebbledash, etcd, etcdctl, etcdutl, newestEtcdutl string }

func findBinaries(t *testing.T) binaries {
	t.Helper()
	if testing.Short() {
		t.Skip("needs an etcd, which may have to be built")
	}
	b := binaries{pebbledash: server.PebbledashOnly(t).Path}
	for name, path := range map[string]*string{"etcd": &b.etcd, "etcdctl": &b.etcdctl, "etcdutl": &b.etcdutl} {
		*path = server.Peer(t, name).Path
	}
	b.newestEtcdutl = b.etcdutl
	if dir := os.Getenv("PEBBLEDASH_OLDER_ETCD"); dir != "" { // See older.sh.
		b.etcd = filepath.Join(dir, "etcd")
		b.etcdutl = filepath.Join(dir, "etcdutl")
	}
	return b
}

func run(t *testing.T, name string, args ...string) string {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, name, args...)
	var complaint strings.Builder
	cmd.Stderr = &complaint
	out, err := cmd.Output()
	require.NoError(t, err, "%s %v: %s", name, args, complaint.String())
	return string(out)
}

type memberURLs struct{ client, peer string }

func newMemberURLs(t *testing.T, n int) []memberURLs {
	t.Helper()
	urls, err := server.FreeURLs(2 * n)
	require.NoError(t, err)
	var out []memberURLs
	for i := range n {
		out = append(out, memberURLs{urls[2*i], urls[2*i+1]})
	}
	return out
}

func initialCluster(urls []memberURLs) string {
	var parts []string
	for i, u := range urls {
		parts = append(parts, fmt.Sprintf("m%d=%s", i, u.peer))
	}
	return strings.Join(parts, ",")
}

// start starts member i of a new or restored cluster.
func start(t *testing.T, binary, dir string, urls []memberURLs, i int) *server.Server {
	t.Helper()
	s, err := launch(t.Context(), binary, dir, urls, i)
	require.NoError(t, err)
	return s
}

func launch(ctx context.Context, binary, dir string, urls []memberURLs, i int, args ...string) (*server.Server, error) {
	return server.Start(ctx, server.Config{
		Binary: binary, Name: fmt.Sprintf("m%d", i), DataDir: dir, LogPath: dir + ".log",
		ClientURL: urls[i].client, PeerURL: urls[i].peer, InitialCluster: initialCluster(urls), Args: args,
	})
}

// startAll starts all members of a cluster. The data directory of member i is dir with i appended.
func startAll(t *testing.T, binary, dir string, urls []memberURLs, args ...string) []*server.Server {
	t.Helper()
	members := make([]*server.Server, len(urls))
	errs := make([]error, len(urls))
	var wg sync.WaitGroup
	for i := range urls {
		wg.Go(func() { members[i], errs[i] = launch(t.Context(), binary, fmt.Sprint(dir, i), urls, i, args...) })
	}
	wg.Wait()
	require.NoError(t, errors.Join(errs...))
	return members
}

func stop(t *testing.T, s *server.Server) {
	t.Helper()
	_, err := s.Stop()
	require.NoError(t, err)
}

func restore(t *testing.T, binary, file, dir string, urls []memberURLs, i int) {
	t.Helper()
	run(t, binary, append([]string{
		"snapshot", "restore", file, "--data-dir=" + dir, "--name=" + fmt.Sprintf("m%d", i),
		"--initial-cluster=" + initialCluster(urls), "--initial-advertise-peer-urls=" + urls[i].peer,
	}, keepRevisions(t, binary)...)...)
}

// keepRevisions returns the flags with which a program restores an exact copy. etcdutl and the previous release need none.
func keepRevisions(t *testing.T, binary string) []string {
	t.Helper()
	if !strings.Contains(run(t, binary, "snapshot", "restore", "--help"), "--keep-revisions") {
		return nil
	}
	return []string{"--keep-revisions"}
}

func client(t *testing.T, url, user string) *clientv3.Client {
	t.Helper()
	cfg := clientv3.Config{DialTimeout: testTimeout}
	if user != "" {
		cfg.Username = user
		cfg.Password = password
	}
	return etcdclient.New(t, cfg, url)
}

// fillKeys writes a history with keys in all groups, deletions, recreated keys, leases and a compaction.
func fillKeys(t *testing.T, c *clientv3.Client) {
	t.Helper()
	ctx := t.Context()
	put := func(key, value string, opts ...clientv3.OpOption) {
		_, err := c.Put(ctx, key, value, opts...)
		require.NoError(t, err)
	}
	prefixes := []string{"/registry/pods/default/p", "/registry/events/default/e", "/registry/leases/kube-node-lease/l", "plain"}
	for i := range 120 {
		put(fmt.Sprintf("%s%d", prefixes[i%4], i%24), fmt.Sprintf("value %d", i))
		if i%7 == 6 {
			_, err := c.Delete(ctx, fmt.Sprintf("%s%d", prefixes[(i/7)%4], i%24))
			require.NoError(t, err)
		}
	}
	short, err := c.Grant(ctx, 3600)
	require.NoError(t, err)
	_, err = c.Grant(ctx, 7200)
	require.NoError(t, err)
	put("/registry/events/default/leased", "1", clientv3.WithLease(short.ID))
	put("leased", "2", clientv3.WithLease(short.ID))
	_, err = c.Txn(ctx).Then(
		clientv3.OpPut("/registry/pods/default/both", "a"), clientv3.OpPut("both", "b"), clientv3.OpDelete("plain3"),
	).Commit()
	require.NoError(t, err)
	put("big", strings.Repeat("x", 700_000))
	put("empty", "")
	_, err = c.Compact(ctx, 80)
	require.NoError(t, err)
	put("after the compaction", "1")
}

// raiseNoSpaceAlarm activates the NOSPACE alarm, which forbids writes that grow the store.
func raiseNoSpaceAlarm(t *testing.T, c *clientv3.Client) {
	t.Helper()
	_, err := pb.NewMaintenanceClient(c.ActiveConnection()).Alarm(t.Context(), &pb.AlarmRequest{
		Action: pb.AlarmRequest_ACTIVATE, MemberID: 0xab, Alarm: pb.AlarmType_NOSPACE,
	})
	require.NoError(t, err)
}

// addUsers adds users and roles, and switches authentication on.
func addUsers(t *testing.T, c *clientv3.Client) {
	t.Helper()
	ctx := t.Context()
	_, err := c.UserAdd(ctx, "root", password)
	require.NoError(t, err)
	_, err = c.UserGrantRole(ctx, "root", "root")
	require.NoError(t, err)
	_, err = c.RoleAdd(ctx, "reader")
	require.NoError(t, err)
	_, err = c.RoleGrantPermission(ctx, "reader", "/registry/", "/registry0", clientv3.PermissionType(clientv3.PermRead))
	require.NoError(t, err)
	_, err = c.UserAdd(ctx, "reader", password)
	require.NoError(t, err)
	_, err = c.UserGrantRole(ctx, "reader", "reader")
	require.NoError(t, err)
	_, err = c.AuthEnable(ctx)
	require.NoError(t, err)
}

// clientView is everything that a client can see of a store, as text.
type clientView struct {
	Hash     uint32
	Revision int64
	// AtRevision lists all keys at each revision, starting with the compacted revision.
	AtRevision []string
	History    []string
	Leases     []string
	Users      []string
	Alarms     []string
}

func readClientView(t *testing.T, url string) clientView {
	t.Helper()
	// The view takes a full list at each of hundreds of revisions.
	ctx, cancel := context.WithTimeout(t.Context(), 10*testTimeout)
	defer cancel()
	c := client(t, url, "root")
	hash, err := c.HashKV(ctx, url, 0)
	require.NoError(t, err)
	s := clientView{Hash: hash.Hash, Revision: hash.Header.Revision}
	text := func(v any) string {
		data, err := json.Marshal(v)
		require.NoError(t, err)
		return string(data)
	}
	for rev := hash.CompactRevision; rev <= s.Revision; rev++ {
		r, err := c.Get(ctx, "\x00", clientv3.WithFromKey(), clientv3.WithRev(rev))
		require.NoError(t, err)
		s.AtRevision = append(s.AtRevision, fmt.Sprint(rev, " ", text(r.Kvs)))
	}
	_, err = c.Get(ctx, "\x00", clientv3.WithFromKey(), clientv3.WithRev(hash.CompactRevision-1))
	require.ErrorContains(t, err, "compacted")

	watched, stop := context.WithCancel(ctx)
	defer stop()
	for r := range c.Watch(watched, "\x00", clientv3.WithFromKey(), clientv3.WithRev(hash.CompactRevision+1), clientv3.WithPrevKV()) {
		require.NoError(t, r.Err())
		for _, e := range r.Events {
			s.History = append(s.History, text(e))
		}
		if n := len(r.Events); n > 0 && r.Events[n-1].Kv.ModRevision == s.Revision {
			break
		}
	}

	leases, err := c.Leases(ctx)
	require.NoError(t, err)
	for _, l := range leases.Leases {
		ttl, err := c.TimeToLive(ctx, l.ID, clientv3.WithAttachedKeys())
		require.NoError(t, err)
		slices.SortFunc(ttl.Keys, func(a, b []byte) int { return strings.Compare(string(a), string(b)) })
		s.Leases = append(s.Leases, fmt.Sprintf("%x of %d s: %q", l.ID, ttl.GrantedTTL, ttl.Keys))
	}
	slices.Sort(s.Leases)

	users, err := c.UserList(ctx)
	require.NoError(t, err)
	for _, u := range users.Users {
		user, err := c.UserGet(ctx, u)
		require.NoError(t, err)
		s.Users = append(s.Users, fmt.Sprint(u, user.Roles))
	}
	role, err := c.RoleGet(ctx, "reader")
	require.NoError(t, err)
	status, err := c.AuthStatus(ctx)
	require.NoError(t, err)
	s.Users = append(s.Users, text((*pb.AuthRoleGetResponse)(role).Perm), fmt.Sprint(status.Enabled, status.AuthRevision))

	alarms, err := c.AlarmList(ctx)
	require.NoError(t, err)
	for _, a := range alarms.Alarms {
		s.Alarms = append(s.Alarms, fmt.Sprintf("%s of %x", a.Alarm, a.MemberID))
	}

	// The user "reader" may only read.
	reader := client(t, url, "reader")
	_, err = reader.Get(ctx, "/registry/pods/", clientv3.WithPrefix())
	require.NoError(t, err)
	_, err = reader.Delete(ctx, "/registry/pods/x") // Use a delete, because a put could fail with NOSPACE.
	require.ErrorContains(t, err, "permission denied")
	_, err = clientv3.New(clientv3.Config{
		Endpoints: []string{url}, Logger: zap.NewNop(), DialTimeout: testTimeout, Username: "root", Password: "wrong",
	})
	require.ErrorContains(t, err, "authentication failed")
	return s
}

func requireSameView(t *testing.T, want, got clientView, where string) {
	t.Helper()
	require.Equal(t, want.AtRevision, got.AtRevision, where)
	require.Equal(t, want.History, got.History, where)
	require.Equal(t, want.Leases, got.Leases, where)
	require.Equal(t, want.Users, got.Users, where)
	require.Equal(t, want, got, where)
}

// TestRoundTrip restores etcd's snapshot into Pebbledash. It then restores Pebbledash's snapshot into etcd, and into a
// Pebbledash cluster of three members.
func TestRoundTrip(t *testing.T) {
	if testing.Short() {
		t.Skip("starts six members")
	}
	b := findBinaries(t)
	folder := t.TempDir()
	dir := func(name string) string { return filepath.Join(folder, name) }
	save := func(url, name string) string {
		file := dir(name)
		// The dial timeout also limits the check of the password.
		run(t, b.etcdctl, "--endpoints="+url, "--user=root:"+password, "--dial-timeout=1m", "snapshot", "save", file)
		for _, format := range []string{"simple", "json", "fields"} {
			require.Equal(t, run(t, b.newestEtcdutl, "snapshot", "status", file, "-w", format),
				run(t, b.pebbledash, "snapshot", "status", file, "-w", format))
		}
		return file
	}
	one := newMemberURLs(t, 1)

	etcd := start(t, b.etcd, dir("etcd"), one, 0)
	source := client(t, one[0].client, "")
	fillKeys(t, source)
	raiseNoSpaceAlarm(t, source)
	addUsers(t, source)
	want := readClientView(t, one[0].client)
	require.Len(t, want.Leases, 2)
	require.Equal(t, []string{"NOSPACE of ab"}, want.Alarms)
	of := save(one[0].client, "of-etcd.db")
	stop(t, etcd)

	restore(t, b.pebbledash, of, dir("pebbledash"), one, 0)
	ours := start(t, b.pebbledash, dir("pebbledash"), one, 0)
	requireSameView(t, want, readClientView(t, one[0].client), "restored from etcd's snapshot")
	back := save(one[0].client, "of-pebbledash.db")
	stop(t, ours)
	// The restored state must survive a restart.
	ours = start(t, b.pebbledash, dir("pebbledash"), one, 0)
	requireSameView(t, want, readClientView(t, one[0].client), "after a restart")
	stop(t, ours)

	restore(t, b.etcdutl, back, dir("etcd-again"), one, 0)
	etcd = start(t, b.etcd, dir("etcd-again"), one, 0)
	requireSameView(t, want, readClientView(t, one[0].client), "back in etcd")
	stop(t, etcd)

	three := newMemberURLs(t, 3)
	for i := range three {
		restore(t, b.pebbledash, back, dir(fmt.Sprint("three-", i)), three, i)
	}
	members := startAll(t, b.pebbledash, dir("three-"), three)
	defer func() {
		for _, m := range members {
			stop(t, m)
		}
	}()
	for _, u := range three {
		requireSameView(t, want, readClientView(t, u.client), "of three members")
	}
	c := client(t, three[1].client, "root")
	_, err := c.Put(t.Context(), "new", "1")
	require.ErrorContains(t, err, "database space exceeded")
	_, err = c.AlarmDisarm(t.Context(), &clientv3.AlarmMember{})
	require.NoError(t, err)
	r, err := c.Put(t.Context(), "new", "1")
	require.NoError(t, err)
	require.Equal(t, want.Revision+1, r.Header.Revision)
}

// TestLastMember recovers a cluster of three from its only surviving member, in two ways: from a snapshot of that
// member, and with --force-new-cluster. All data that the member had served must survive.
func TestLastMember(t *testing.T) {
	if testing.Short() {
		t.Skip("starts four members")
	}
	b := findBinaries(t)
	folder := t.TempDir()
	dir := func(name string) string { return filepath.Join(folder, name) }
	three := newMemberURLs(t, 3)
	// Writes would fail during an election. Use a long timeout, so that a busy machine does not trigger one.
	members := startAll(t, b.pebbledash, dir("three-"), three, "--election-timeout=5000")
	c := client(t, three[0].client, "")
	prefixes := []string{"/registry/pods/default/p", "/registry/events/default/e", "/registry/leases/kube-node-lease/l", "plain"}
	var last int64
	for i := range 200 {
		r, err := c.Put(t.Context(), fmt.Sprintf("%s%d", prefixes[i%4], i), fmt.Sprint(i))
		require.NoError(t, err)
		last = r.Header.Revision
	}
	// Make sure that the surviving member has applied the last write.
	_, err := client(t, three[2].client, "").Get(t.Context(), "plain3")
	require.NoError(t, err)
	for _, m := range members[:2] {
		require.NoError(t, m.Kill())
	}
	run(t, b.etcdctl, "--endpoints="+three[2].client, "--command-timeout=60s", "snapshot", "save", dir("left.db"))
	stop(t, members[2])

	goesOn := func(m *server.Server) (revision int64) {
		c := client(t, m.Endpoint(), "")
		r, err := c.Get(t.Context(), "\x00", clientv3.WithFromKey())
		require.NoError(t, err)
		require.Len(t, r.Kvs, 200)
		put, err := c.Put(t.Context(), "new", "1")
		require.NoError(t, err)
		require.Equal(t, r.Header.Revision+1, put.Header.Revision)
		stop(t, m)
		return r.Header.Revision
	}
	one := newMemberURLs(t, 1)
	restore(t, b.pebbledash, dir("left.db"), dir("one"), one, 0)
	require.Equal(t, last, goesOn(start(t, b.pebbledash, dir("one"), one, 0)))
	forced, err := launch(t.Context(), b.pebbledash, dir("three-2"), three, 2, "--force-new-cluster")
	require.NoError(t, err)
	require.Greater(t, goesOn(forced), last, "the lost members may have had later writes")
}

// If etcd is started on a Pebbledash data directory by mistake, it must fail rather than create an empty cluster.
func TestEtcdRefusesOurDirectory(t *testing.T) {
	b := findBinaries(t)
	dir := filepath.Join(t.TempDir(), "data")
	one := newMemberURLs(t, 1)
	// Imitate an empty directory left over from an earlier etcd installation.
	require.NoError(t, os.MkdirAll(filepath.Join(dir, "member", "snap"), 0o700))
	stop(t, start(t, b.pebbledash, dir, one, 0))
	etcd, err := server.Start(t.Context(), server.Config{Binary: b.etcd, DataDir: dir})
	if err == nil {
		stop(t, etcd)
	}
	require.ErrorContains(t, err, "not a directory")
	stop(t, start(t, b.pebbledash, dir, one, 0))
}
