package olddata

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/pebbledash/pebbledash/pkg/testing/etcdclient"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

const (
	// hangTimeout limits what might hang.
	hangTimeout = 2 * time.Minute
	password    = "password"
	rootFlag    = "--user=root:" + password
	viewName    = "view.json"
)

// A view describes a member as a client sees it. It is stored, so its texts should not be changed.
type view struct {
	Store storeView
	// History has the versions of configMapKey. Only a data directory keeps those from before the compaction.
	History []version
}

type storeView struct {
	Hash                uint32
	Compacted, Revision int64
	// Keys lists the keys at both of these revisions, and Events the changes between them.
	Keys, Events []string
	Leases       []string
	Users        []string
	Alarms       []string
}

// A version is a line of "history versions -w json".
type version struct {
	Revision  int64
	Time      time.Time
	Key, What string
	Authors   []struct{ User string }
}

func connect(t *testing.T, m *server.Server, user string) *clientv3.Client {
	t.Helper()
	return etcdclient.New(t, clientv3.Config{DialTimeout: hangTimeout, Username: user, Password: password}, m.Endpoint())
}

// run runs a program that must succeed, and returns its stdout.
func run(t *testing.T, program string, args ...string) string {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), hangTimeout)
	defer cancel()
	var stderr strings.Builder
	cmd := exec.CommandContext(ctx, program, args...)
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	require.NoError(t, err, "%v: %s%s", args, out, &stderr)
	return string(out)
}

// ask runs a command of the member's own program against it.
func ask(t *testing.T, m *server.Server, args ...string) string {
	t.Helper()
	return run(t, m.Config().Binary, append(args, "--endpoints="+m.Endpoint(), rootFlag)...)
}

func loadView(t *testing.T, folder string) (v view) {
	t.Helper()
	content, err := os.ReadFile(filepath.Join(folder, viewName))
	require.NoError(t, err)
	require.NoError(t, json.Unmarshal(content, &v))
	return v
}

func readHistory(t *testing.T, m *server.Server) (versions []version) {
	t.Helper()
	for lines := json.NewDecoder(strings.NewReader(ask(t, m, "history", "versions", "configmaps/c", "-n", "shop", "-w", "json"))); ; {
		var v version
		if err := lines.Decode(&v); err != nil {
			require.ErrorIs(t, err, io.EOF)
			return versions
		}
		v.Time = v.Time.UTC()
		versions = append(versions, v)
	}
}

func describe(kv *mvccpb.KeyValue) string {
	if kv == nil {
		return "none"
	}
	sum := sha256.Sum256(kv.Value)
	return fmt.Sprintf("%s=%x@%d/%d/%d/lease%d", kv.Key, sum[:4], kv.CreateRevision, kv.ModRevision, kv.Version, kv.Lease)
}

func readStore(t *testing.T, m *server.Server) storeView {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), hangTimeout)
	defer cancel()
	c := connect(t, m, "root")
	// A linearizable read makes the member catch up.
	_, err := c.Get(ctx, lastKey)
	require.NoError(t, err)
	hash, err := c.HashKV(ctx, m.Endpoint(), 0)
	require.NoError(t, err)
	v := storeView{Hash: hash.Hash, Compacted: hash.CompactRevision, Revision: hash.Header.Revision}
	for _, revision := range []int64{v.Compacted, v.Revision} {
		list, err := c.Get(ctx, "", clientv3.WithFromKey(), clientv3.WithRev(revision))
		require.NoError(t, err)
		for _, kv := range list.Kvs {
			v.Keys = append(v.Keys, fmt.Sprint(revision, " ", describe(kv)))
		}
	}
	for r := range c.Watch(ctx, "", clientv3.WithFromKey(), clientv3.WithRev(v.Compacted+1), clientv3.WithPrevKV()) {
		require.NoError(t, r.Err())
		for _, e := range r.Events {
			v.Events = append(v.Events, fmt.Sprint(e.Type, " ", describe(e.Kv), " after ", describe(e.PrevKv)))
		}
		if n := len(r.Events); n > 0 && r.Events[n-1].Kv.ModRevision == v.Revision {
			break
		}
	}
	v.Leases = readLeases(ctx, t, c)
	v.Users = readUsers(ctx, t, c)
	alarms, err := c.AlarmList(ctx)
	require.NoError(t, err)
	for _, a := range alarms.Alarms {
		v.Alarms = append(v.Alarms, fmt.Sprintf("%s of %x", a.Alarm, a.MemberID))
	}
	_, err = connect(t, m, "reader").Get(ctx, lastKey)
	require.ErrorContains(t, err, "permission denied")
	return v
}

func readLeases(ctx context.Context, t *testing.T, c *clientv3.Client) (leases []string) {
	t.Helper()
	list, err := c.Leases(ctx)
	require.NoError(t, err)
	for _, l := range list.Leases {
		ttl, err := c.TimeToLive(ctx, l.ID, clientv3.WithAttachedKeys())
		require.NoError(t, err)
		slices.SortFunc(ttl.Keys, slices.Compare)
		leases = append(leases, fmt.Sprintf("%d of %d s: %q", l.ID, ttl.GrantedTTL, ttl.Keys))
	}
	slices.Sort(leases)
	return leases
}

func readUsers(ctx context.Context, t *testing.T, c *clientv3.Client) (users []string) {
	t.Helper()
	list, err := c.UserList(ctx)
	require.NoError(t, err)
	for _, name := range list.Users {
		user, err := c.UserGet(ctx, name)
		require.NoError(t, err)
		users = append(users, fmt.Sprint(name, user.Roles))
	}
	role, err := c.RoleGet(ctx, "reader")
	require.NoError(t, err)
	for _, p := range role.Perm {
		users = append(users, fmt.Sprintf("%s %s %s", p.PermType, p.Key, p.RangeEnd))
	}
	status, err := c.AuthStatus(ctx)
	require.NoError(t, err)
	return append(users, fmt.Sprint(status.Enabled, status.AuthRevision))
}
