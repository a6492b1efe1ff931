package snapshot

import (
	"context"
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/pebbledash/pebbledash/pkg/testing/etcdclient"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// TestReleasedData opens a data directory, a backup repository and a snapshot of the previous release. That release must
// also read a snapshot and a backup of the current version.
func TestReleasedData(t *testing.T) {
	old := server.PreviousRelease(t)
	testReleasedData(t, findBinaries(t), old)
}

func testReleasedData(t *testing.T, b binaries, old string) {
	t.Helper()
	folder := t.TempDir()
	one := newMemberURLs(t, 1)
	dir := func(name string) string { return filepath.Join(folder, name) }
	endpoints := "--endpoints=" + one[0].client
	// save takes a snapshot and a backup of the running member.
	save := func(binary, name string, flags ...string) {
		run(t, b.etcdctl, endpoints, "--user=root:"+password, "snapshot", "save", dir(name+".db"))
		backup(t, binary, one[0].client, dir("repository"), append(flags, "--user=root:"+password)...)
	}
	var want clientView
	// checkData starts a member on the named data directory, compares its contents with want, and stops it.
	checkData := func(binary, data string, beforeStop func()) {
		t.Helper()
		s := start(t, binary, dir(data), one, 0)
		requireSameView(t, want, readClientView(t, one[0].client), data)
		require.Regexp(t, `/registry .* 3.0 GiB +command`, run(t, binary, "quota", "list", endpoints, "--user=root:"+password), data)
		beforeStop()
		stop(t, s)
	}

	s := start(t, old, dir("data"), one, 0)
	c := client(t, one[0].client, "")
	fillKeys(t, c)
	run(t, old, "quota", "set", "/registry", "3Gi", "--force", endpoints)
	addUsers(t, c)
	want = readClientView(t, one[0].client)
	save(old, "old")
	stop(t, s)

	run(t, b.pebbledash, "backup", "verify", "--repository="+dir("repository"))
	restore(t, b.pebbledash, dir("old.db"), dir("snapshot-of-old"), one, 0)
	checkData(b.pebbledash, "snapshot-of-old", func() {})
	restoreBackup(t, b.pebbledash, dir("repository"), "latest", dir("backup-of-old"), one, 0)
	checkData(b.pebbledash, "backup-of-old", func() {})
	checkData(b.pebbledash, "data", func() { save(b.pebbledash, "new", "--full") })

	restore(t, old, dir("new.db"), dir("snapshot-of-new"), one, 0)
	checkData(old, "snapshot-of-new", func() {})
	run(t, old, "backup", "verify", "--repository="+dir("repository"))
}

// TestReleasedDataAfterKill checks that data written by the previous release survives kills and an upgrade to the current
// version.
func TestReleasedDataAfterKill(t *testing.T) {
	testDataAfterKill(t, server.PebbledashOnly(t).Path, server.PreviousRelease(t))
}

func testDataAfterKill(t *testing.T, today, old string) {
	t.Helper()
	one := newMemberURLs(t, 1)
	dir := filepath.Join(t.TempDir(), "data")
	s := start(t, old, dir, one, 0)
	c := client(t, one[0].client, "")
	fillKeys(t, c)
	addUsers(t, c)
	want := readClientView(t, one[0].client)
	for _, binary := range []string{old, today, today} {
		require.NoError(t, s.Kill())
		s = start(t, binary, dir, one, 0)
		requireSameView(t, want, readClientView(t, one[0].client), binary)
	}
	stop(t, s)
}

// manyKeys is enough keys for a bulk delete.
const manyKeys = 6000

// sendAllRequestKinds sends requests of all kinds, each as large as the limits allow.
func sendAllRequestKinds(t *testing.T, c *clientv3.Client) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	lease, err := c.Grant(ctx, 600)
	require.NoError(t, err)
	value := strings.Repeat("v", 1<<20)
	var all, gone []clientv3.Op
	for i := range 100 {
		key := fmt.Sprint(groupPrefixes[i%len(groupPrefixes)], "kind/", i)
		all = append(all, clientv3.OpPut(key, value[:10_000], clientv3.WithLease(lease.ID)))
		gone = append(gone, clientv3.OpDelete(key))
	}
	for from := 0; from < manyKeys; from += 100 {
		var some []clientv3.Op
		for i := range 100 {
			some = append(some, clientv3.OpPut(fmt.Sprint(groupPrefixes[from/100%len(groupPrefixes)], "many/", from+i), "v"))
		}
		_, err := c.Txn(ctx).Then(some...).Commit()
		require.NoError(t, err)
	}
	for _, op := range []clientv3.Op{
		clientv3.OpPut(groupPrefixes[0]+"kind", value), clientv3.OpTxn(nil, all, nil),
		clientv3.OpTxn(nil, gone[:50], nil), clientv3.OpDelete("/registry/", clientv3.WithRange("/registry/q")),
	} {
		_, err = c.Do(ctx, op)
		require.NoError(t, err)
	}
	_, err = c.Revoke(ctx, lease.ID)
	require.NoError(t, err)
	r, err := c.Get(ctx, "x")
	require.NoError(t, err)
	_, err = c.Compact(ctx, r.Header.Revision)
	require.NoError(t, err)
}

// moveLeaderTo makes member i the leader.
func moveLeaderTo(t *testing.T, urls []memberURLs, i int) {
	t.Helper()
	require.Eventually(t, func() bool {
		ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
		defer cancel()
		next, err := client(t, urls[i].client, "").Status(ctx, urls[i].client)
		if err != nil || next.Leader == next.Header.MemberId {
			return err == nil
		}
		for _, u := range urls {
			c := client(t, u.client, "")
			if s, err := c.Status(ctx, u.client); err == nil && s.Leader == s.Header.MemberId {
				_, _ = c.MoveLeader(ctx, next.Header.MemberId)
			}
		}
		return false
	}, testTimeout, 50*time.Millisecond)
}

// TestRollingUpgrade upgrades a cluster from the previous release, member by member, while a client writes, and then takes
// the upgrade back. Both versions take turns as leader.
func TestRollingUpgrade(t *testing.T) {
	testRollingUpgrade(t, server.PebbledashOnly(t).Path, server.PreviousRelease(t))
}

func testRollingUpgrade(t *testing.T, today, old string) {
	t.Helper()
	urls := newMemberURLs(t, 3)
	folder := filepath.Join(t.TempDir(), "m")
	members := startAll(t, old, folder, urls)
	t.Cleanup(func() {
		for _, m := range members {
			server.End(t, m)
		}
	})
	c := etcdclient.New(t, clientv3.Config{DialTimeout: testTimeout}, urls[0].client, urls[1].client, urls[2].client)

	ctx, end := context.WithCancel(t.Context())
	written := make(chan []string)
	go func() {
		var acknowledged []string
		for i := 0; ctx.Err() == nil; i++ {
			key := fmt.Sprintf("written/%06d", i)
			attempt, cancel := context.WithTimeout(context.WithoutCancel(ctx), testTimeout)
			if _, err := c.Put(attempt, key, "x"); err == nil {
				acknowledged = append(acknowledged, key)
			}
			cancel()
		}
		written <- acknowledged
	}()

	for _, step := range []struct {
		member int
		binary string
	}{{0, today}, {1, today}, {2, today}, {1, old}, {0, old}, {2, old}} {
		stop(t, members[step.member])
		var err error
		members[step.member], err = launch(t.Context(), step.binary, fmt.Sprint(folder, step.member), urls, step.member, "--hold-format")
		require.NoError(t, err)
		for _, i := range []int{step.member, (step.member + 1) % 3} {
			moveLeaderTo(t, urls, i)
			sendAllRequestKinds(t, client(t, urls[(i+1)%3].client, ""))
		}
	}
	end()
	acknowledged := <-written
	require.NotEmpty(t, acknowledged)

	last, err := c.Get(t.Context(), "written/", clientv3.WithPrefix(), clientv3.WithKeysOnly())
	require.NoError(t, err)
	there := map[string]bool{}
	for _, kv := range last.Kvs {
		there[string(kv.Key)] = true
	}
	for _, key := range acknowledged {
		require.True(t, there[key], "%s was acknowledged, but is missing", key)
	}
	var hashes []uint32
	for _, u := range urls {
		of := client(t, u.client, "")
		_, err := of.Get(t.Context(), "x") // a linearizable read makes the member catch up
		require.NoError(t, err)
		r, err := of.HashKV(t.Context(), u.client, last.Header.Revision)
		require.NoError(t, err)
		hashes = append(hashes, r.Hash)
	}
	require.Equal(t, []uint32{hashes[0], hashes[0], hashes[0]}, hashes)
}

// TestReleasedCommands runs the previous release's backup and migrate commands against a current member, and the
// current commands against a member of that release. A migration's destination is always current.
func TestReleasedCommands(t *testing.T) {
	today := server.PebbledashOnly(t).Path
	old := server.PreviousRelease(t)
	for _, c := range []struct{ name, command, member string }{{"released", old, today}, {"today's", today, old}} {
		t.Run(c.name, func(t *testing.T) {
			from := newMemberURLs(t, 1)
			to := newMemberURLs(t, 1)
			startNew(t, c.member, from)
			startNew(t, today, to)
			source := client(t, from[0].client, "")
			fillKeys(t, source)
			addUsers(t, source)

			repository := filepath.Join(t.TempDir(), "repository")
			made := backup(t, c.command, from[0].client, repository, "--user=root:"+password)
			require.Equal(t, readClientView(t, from[0].client).Revision, made.Revision)
			// Verify with the current version, which can read backups made by either version.
			run(t, today, "backup", "verify", "--repository="+repository)

			m := newMigration(t, binaries{pebbledash: c.command}, from[0].client, to[0].client)
			_, done := m.start()
			waitForText(t, m.output, fmt.Sprint(" at revision ", made.Revision))
			out, err := m.try(append([]string{"finish"}, m.flags...)...)
			require.NoError(t, err, out)
			require.NoError(t, <-done)
			requireSameView(t, readClientView(t, from[0].client), readClientView(t, to[0].client), "after the migration")
		})
	}
}
