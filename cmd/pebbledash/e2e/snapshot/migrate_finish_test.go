package snapshot

import (
	"fmt"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// TestFinishWhileLeasesExpire checks that "migrate finish" does not mistake an expiring lease for a write to the
// source. A client's deletion of a leased key must still count as a write.
func TestFinishWhileLeasesExpire(t *testing.T) {
	t.Parallel()
	eachSource(t, testLeasesExpire)
}

func testLeasesExpire(t *testing.T, b binaries, from, to string) {
	t.Helper()
	source := client(t, from, "")
	var leases []clientv3.LeaseID
	for i := range 4 {
		lease, err := source.Grant(t.Context(), 3600)
		require.NoError(t, err)
		leases = append(leases, lease.ID)
		do(t, source, clientv3.OpPut(fmt.Sprint("/registry/events/", i), "1", clientv3.WithLease(lease.ID)))
	}
	mirror := newMigration(t, b, from, to)
	_, done := mirror.start()
	waitForText(t, mirror.output, "in step")

	// finish runs "migrate finish". hooks maps the names of gRPC methods to functions. Each function runs just
	// before the first call of its method reaches the destination.
	finish := func(hooks map[string]func() error) (string, error) {
		var mu sync.Mutex
		out, err := newMigration(t, b, from, relay(t, to, func(method string, _ int) bool {
			mu.Lock()
			defer mu.Unlock()
			if change, ok := hooks[method]; ok && change() == nil {
				delete(hooks, method)
			}
			return true
		})).finish()
		mu.Lock()
		defer mu.Unlock()
		require.Empty(t, hooks, out)
		return out, err
	}
	out, err := finish(map[string]func() error{
		"HashKV": func() error { _, err := source.Delete(t.Context(), "/registry/events/3"); return err },
	})
	require.Error(t, err, out)
	require.Contains(t, out, "still be writing to the source")

	// Write to the source after the command's last check. Delay the Finish call until the write has been copied.
	dst := client(t, to, "")
	out, err = finish(map[string]func() error{"Finish": func() error {
		put, err := source.Put(t.Context(), "copied", "1")
		if err == nil {
			<-dst.Watch(t.Context(), "copied", clientv3.WithRev(put.Header.Revision))
		}
		return err
	}})
	require.Error(t, err, out)
	require.Contains(t, out, `last key written: "copied"`)

	// "migrate finish" must also notice a write if the source is compacted right after that write.
	out, err = finish(map[string]func() error{"LeaseTimeToLive": func() error {
		put, err := source.Put(t.Context(), "compacted", "1")
		if err == nil {
			_, err = source.Compact(t.Context(), put.Header.Revision)
		}
		return err
	}})
	require.Error(t, err, out)
	require.Contains(t, out, "still be writing to the source")
	do(t, source, clientv3.OpPut("compacted", "2"))

	end := func(i int) func() error {
		return func() error { _, err := source.Revoke(t.Context(), leases[i]); return err }
	}
	// Revoke one lease at each step of "migrate finish". This imitates a leader that revokes expired leases.
	out, err = finish(map[string]func() error{"LeaseTimeToLive": end(0), "HashKV": end(1), "Finish": end(2)})
	require.NoError(t, err, out)
	left, err := client(t, to, "").Get(t.Context(), "/registry/events/0", clientv3.WithRange("/registry/events/2"))
	require.NoError(t, err)
	require.Empty(t, left.Kvs)
	do(t, source, clientv3.OpPut("late", "1"))
	require.NoError(t, <-done, "a write after finish must not make the mirror fail")
}

// TestFinishReportsLosses changes the source just after "migrate finish" has checked it for the last time. The command
// must tell the user that the destination could be missing changes.
func TestFinishReportsLosses(t *testing.T) {
	t.Parallel()
	put := func(c *clientv3.Client) error { _, err := c.Put(t.Context(), "late", "1"); return err }
	for name, tc := range map[string]struct {
		change      func(*clientv3.Client) error
		killSource  bool
		want, again string
	}{
		"put":                       {change: put, want: "new cluster (revisions lost: 1)", again: "missing 1 revision(s)"},
		"put, then the source dies": {change: put, killSource: true, want: "the source cannot be checked for missed writes", again: "the source cannot be checked for missed writes"},
		"new role": {
			change: func(c *clientv3.Client) error { _, err := c.RoleAdd(t.Context(), "late"); return err },
			want:   "users or roles changed", again: "there is nothing left to copy",
		},
	} {
		t.Run(name, func(t *testing.T) {
			b := findBinaries(t)
			from := newMemberURLs(t, 1)
			to := newMemberURLs(t, 1)
			old, err := launch(t.Context(), b.etcd, t.TempDir(), from, 0)
			require.NoError(t, err)
			t.Cleanup(func() { _ = old.Kill() })
			startNew(t, b.pebbledash, to)
			source := client(t, from[0].client, "")
			do(t, source, clientv3.OpPut("early", "1"))
			mirror := newMigration(t, b, from[0].client, to[0].client)
			kill, _ := mirror.start()
			waitForText(t, mirror.output, "in step")
			kill()

			changed := make(chan error, 1)
			out, err := newMigration(t, b, from[0].client, relay(t, to[0].client, func(method string, _ int) bool {
				if method == "Finish" && len(changed) == 0 {
					changed <- tc.change(source)
					if tc.killSource {
						_ = old.Kill()
					}
				}
				return true
			})).finish()
			require.Len(t, changed, 1, out)
			require.NoError(t, <-changed)
			require.Error(t, err, out)
			require.Contains(t, out, tc.want)

			// Run "migrate finish" again, as if the first run had been killed before it reported the error.
			out, err = mirror.finish()
			require.Error(t, err, out)
			require.Contains(t, out, tc.again)
		})
	}
}

// TestFinishFailsOverQuota migrates to a member whose quotas are too small. The running migration must warn, and
// "migrate finish" must fail. After a restart with larger quotas, "migrate finish" must succeed.
func TestFinishFailsOverQuota(t *testing.T) {
	t.Parallel()
	b := findBinaries(t)
	from := newMemberURLs(t, 1)
	to := newMemberURLs(t, 1)
	startNew(t, b.etcd, from)
	do(t, client(t, from[0].client, ""), clientv3.OpPut("/registry/pods/p", strings.Repeat("v", 950_000)))
	dir := filepath.Join(t.TempDir(), "m")
	for flag, value := range map[string]string{"--quota-backend-bytes": "1000000", "--group-quota-backend-bytes": "pods=500000"} {
		s := startAll(t, b.pebbledash, dir, to, flag+"="+value)[0]
		t.Cleanup(func() { _ = s.Kill() })
		m := newMigration(t, b, from[0].client, to[0].client)
		kill, _ := m.start()
		waitForText(t, m.output, " at revision 2")
		out, err := m.finish()
		require.Error(t, err, out)
		require.Contains(t, out, flag)
		waitForText(t, m.output, flag)
		kill()
		require.Contains(t, run(t, b.pebbledash, "migrate", "status", "--to="+to[0].client), flag)
		stop(t, s)
	}
	defer server.End(t, startAll(t, b.pebbledash, dir, to)[0])
	out, err := newMigration(t, b, from[0].client, to[0].client).finish()
	require.NoError(t, err, out)
	do(t, client(t, to[0].client, ""), clientv3.OpPut("/registry/pods/q", "1"))
}
