package convert

import (
	"bytes"
	"context"
	"crypto/sha256"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/testing/etcdclient"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

const hangTimeout = 2 * time.Minute

// A cluster's members keep their flags, and change their program.
type cluster struct {
	t          *testing.T
	etcd, ours string
	members    server.Cluster
	// user is also the password.
	user string
}

func newCluster(t *testing.T, n int, args ...string) *cluster {
	t.Helper()
	if testing.Short() {
		t.Skip("may have to build etcd")
	}
	t.Parallel()
	c := &cluster{t: t, ours: server.PebbledashOnly(t).Path, etcd: os.Getenv("PEBBLEDASH_ETCD")}
	if c.etcd == "" {
		c.etcd = server.Peer(t, "etcd").Path
	}
	c.members = server.PrepareCluster(t, server.Config{Binary: c.etcd, Args: args}, n)
	return c
}

func (c *cluster) stop(i int) {
	if m := c.members[i]; m.IsRunning() {
		_, _ = m.Stop() // It may have ended.
		require.NoError(c.t, m.Kill())
	}
}

func (c *cluster) swap(i int, program string) {
	c.stop(i)
	m := c.members[i]
	m.Config().Binary = program
	require.NoError(c.t, os.RemoveAll(m.LogPath()))
	require.NoError(c.t, m.StartAsync())
}

func (c *cluster) swapAll(program string) {
	for i := range c.members {
		c.swap(i, program)
	}
	c.awaitHealth()
}

// startEtcd starts a new cluster of etcd, for a test that kills it. A conversion refuses a database without members, and
// etcd commits its database only every 100 ms, or to hash it.
func (c *cluster) startEtcd() {
	c.swapAll(c.etcd)
	for i := range c.members {
		must(pb.NewMaintenanceClient(c.client(i).ActiveConnection()).Hash(c.ctx(), &pb.HashRequest{}))
	}
}

func (c *cluster) awaitHealth() {
	for i := range c.members {
		c.awaitPage(i, "/health?exclude=NOSPACE", `"true"`)
	}
}

func (c *cluster) awaitPage(i int, path, want string) {
	var body string
	require.Eventually(c.t, func() bool {
		_, body, _ = server.Get(c.t.Context(), nil, c.members[i].Endpoint()+path)
		return !c.members[i].IsRunning() || strings.Contains(body, want)
	}, hangTimeout, 50*time.Millisecond)
	require.Contains(c.t, body, want)
}

// refusal starts a program that must fail, and returns its log.
func (c *cluster) refusal(i int, program string) string {
	c.swap(i, program)
	return c.awaitExit(i)
}

func (c *cluster) awaitExit(i int) string {
	select {
	case <-c.members[i].Exited():
	case <-clock.Real{}.After(hangTimeout):
		c.t.Fatal("the member keeps running")
	}
	return c.log(i)
}

func (c *cluster) log(i int) string {
	log, err := os.ReadFile(c.members[i].LogPath())
	require.NoError(c.t, err)
	return string(log)
}

func (c *cluster) ctx() context.Context {
	ctx, cancel := context.WithTimeout(c.t.Context(), hangTimeout)
	c.t.Cleanup(cancel)
	return ctx
}

func (c *cluster) client(i int) *clientv3.Client {
	config := clientv3.Config{Username: c.user, Password: c.user, DialOptions: []grpc.DialOption{etcdclient.QuickReconnect()}}
	return etcdclient.New(c.t, config, c.members[i].Endpoint())
}

func (c *cluster) put(i int, key, value string) {
	client := c.client(i)
	require.Eventually(c.t, func() bool {
		_, err := client.Put(c.ctx(), key, value)
		return err == nil
	}, hangTimeout, 10*time.Millisecond)
}

// run runs a subcommand, and checks its exit code.
func (c *cluster) run(code int, args ...string) string {
	got, out := c.try(args...)
	require.Equal(c.t, code, got, out)
	return out
}

func (c *cluster) try(args ...string) (code int, output string) {
	cmd := exec.CommandContext(c.ctx(), c.ours, args...)
	out, _ := cmd.CombinedOutput()
	return cmd.ProcessState.ExitCode(), string(out)
}

func (c *cluster) flags(i int) []string {
	m := c.members[i].Config()
	return append([]string{
		"--name=" + m.Name, "--data-dir=" + m.DataDir, "--initial-cluster=" + m.InitialCluster, "--initial-advertise-peer-urls=" + m.PeerURL,
		"--listen-peer-urls=" + m.PeerURL, "--listen-client-urls=" + m.ClientURL, "--advertise-client-urls=" + m.ClientURL,
	}, m.Args...)
}

func (c *cluster) checkArgs(i int) []string { return append([]string{"check", "--"}, c.flags(i)...) }

func (c *cluster) id(i int) uint64 { return must(c.client(i).MemberList(c.ctx())).Header.MemberId }

func (c *cluster) killAll() { require.NoError(c.t, c.members.Kill()) }

// save returns the path of a new snapshot, which has all acknowledged writes.
func (c *cluster) save(i int) string {
	file := c.t.TempDir() + "/snapshot"
	client := c.client(i)
	must(client.Get(c.ctx(), "any"))
	require.NoError(c.t, os.WriteFile(file, must(io.ReadAll(must(client.Snapshot(c.ctx())))), 0o600))
	return file
}

// restore replaces the directory of a stopped member with one from etcdutl.
func (c *cluster) restore(i int, file string) {
	tool := filepath.Join(filepath.Dir(c.etcd), "etcdutl")
	if _, err := os.Stat(tool); err != nil {
		tool = server.Peer(c.t, "etcdutl").Path
	}
	require.NoError(c.t, os.RemoveAll(c.path(i, "")))
	out, err := exec.Command(tool, append([]string{"snapshot", "restore", file}, c.flags(i)[:4]...)...).CombinedOutput()
	require.NoError(c.t, err, "%s", out)
}

// damage changes a text in the database of a stopped etcd member.
func (c *cluster) damage(i int, text string) {
	path := c.path(i, "member/snap/db")
	content := must(os.ReadFile(path))
	require.True(c.t, bytes.Contains(content, []byte(text)))
	require.NoError(c.t, os.WriteFile(path, bytes.ReplaceAll(content, []byte(text), fmt.Append(nil, text[1:], i)), 0o600))
}

func (c *cluster) value(i int, key string) string {
	return string(must(c.client(i).Get(c.ctx(), key)).Kvs[0].Value)
}

// dump returns all that a client can read at a member, with every event since the compaction.
func (c *cluster) dump(i int) (lines []string) {
	client := c.client(i)
	ctx := c.ctx()
	defer func() { _ = client.Close() }()
	add := func(args ...any) { lines = append(lines, fmt.Sprintln(args...)) }
	all := must(client.Get(ctx, "", clientv3.WithPrefix()))
	add(all.Header.Revision, all.Kvs, must(client.UserList(ctx)).Users, must(client.AlarmList(ctx)).Alarms)
	leased := map[int64][][]byte{}
	for _, kv := range all.Kvs {
		leased[kv.Lease] = append(leased[kv.Lease], kv.Key)
	}
	for _, l := range must(client.Leases(ctx)).Leases {
		ttl := must(client.TimeToLive(ctx, l.ID, clientv3.WithAttachedKeys()))
		add("lease", l.ID, ttl.GrantedTTL)
		// etcd asks its leader for the keys, and that may be a member with wrong data.
		if c.members[i].Config().Binary != c.etcd {
			require.ElementsMatch(c.t, leased[int64(l.ID)], ttl.Keys, "the keys of lease %d", l.ID)
		}
	}
	for _, m := range must(client.MemberList(ctx)).Members {
		add("member", m.ID, m.Name, m.PeerURLs)
	}
	slices.Sort(lines)
	for next := int64(2); next <= all.Header.Revision; {
		response := <-client.Watch(ctx, "", clientv3.WithPrefix(), clientv3.WithRev(next))
		require.NoError(c.t, ctx.Err())
		next = max(next, response.CompactRevision+1)
		for _, e := range response.Events {
			add(e.Type, e.Kv)
			next = e.Kv.ModRevision + 1
		}
	}
	return lines
}

func (c *cluster) requireAll(want []string) {
	for i := range c.members {
		require.Equal(c.t, want, c.dump(i), "member %d", i)
	}
}

// restoredDump is like dump for a cluster that must have raised its revision. Compare it with asRestored.
func (c *cluster) restoredDump(i int) []string {
	lines := c.dump(i)
	require.Regexp(c.t, `^\d{15} `, lines[0])
	require.Len(c.t, asRestored(lines), len(lines), "no event is left")
	return asRestored(lines)
}

// asRestored returns a dump without the store's revision and the events, which a restore does not keep.
func asRestored(dump []string) (lines []string) {
	for _, line := range dump {
		if !strings.HasPrefix(line, "PUT ") && !strings.HasPrefix(line, "DELETE ") {
			lines = append(lines, strings.TrimLeft(line, "0123456789"))
		}
	}
	return lines
}

// files returns the checksums of a member's files.
func (c *cluster) files(i int) map[string][sha256.Size]byte {
	sums := map[string][sha256.Size]byte{}
	require.NoError(c.t, filepath.WalkDir(c.members[i].Config().DataDir, func(path string, d fs.DirEntry, err error) error {
		if err == nil && !d.IsDir() {
			sums[path] = sha256.Sum256(must(os.ReadFile(path)))
		}
		return err
	}))
	return sums
}

func (c *cluster) path(i int, name string) string {
	return filepath.Join(c.members[i].Config().DataDir, name)
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}
