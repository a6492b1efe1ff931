package rights

import (
	"encoding/base64"
	"fmt"
	"net/http"
	"os/exec"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/pebbledash/pebbledash/gateway/operators/console"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// TestRightDoesNotReachBack gives a prefix to new owners, and tries each route that reads old versions.
func TestRightDoesNotReachBack(t *testing.T) {
	t.Parallel()
	const (
		prefix = "/registry/"
		end    = "/registry0"
		gone   = prefix + "configmaps/shop/gone"
		stays  = prefix + "configmaps/shop/stays"
	)
	ctx := t.Context()
	must := succeeds(t)
	m := start(t, nil, server.Config{})
	put := func(key, text string) {
		m.put(t, key, fmt.Sprintf(`{"apiVersion":"v1","kind":"ConfigMap","metadata":{"namespace":"shop","name":%q},"data":{"a":%q}}`,
			key[strings.LastIndex(key, "/")+1:], text))
	}
	for _, user := range []string{"former", "recreated", "regranted"} {
		m.addUser(t, user, prefix, end)
	}
	m.enableAuth(t)
	m.root = m.logIn(t, "root")
	put(gone, "private")           // revision 2
	put(stays, "private")          // 3
	put(stays, "inherited")        // 4
	must(m.root.Delete(ctx, gone)) // 5

	m.addUser(t, "new", prefix, end)
	m.addUser(t, "everything", "\x00", "\x00")
	m.addUser(t, "joined", "/elsewhere", "")
	must(m.root.UserGrantRole(ctx, "joined", "former"))
	must(m.root.UserDelete(ctx, "recreated"))
	must(m.root.UserAdd(ctx, "recreated", "recreated"))
	must(m.root.UserGrantRole(ctx, "recreated", "recreated"))
	must(m.root.RoleRevokePermission(ctx, "regranted", prefix, end))
	for _, role := range []string{"regranted", "former"} { // A right that is granted twice keeps its date.
		must(m.root.RoleGrantPermission(ctx, role, prefix, end, clientv3.PermissionType(clientv3.PermReadWrite)))
	}
	put(stays, "own")    // 6
	put(stays, "latest") // 7

	history := func(user, args string) (string, error) {
		flags := " --etcd-prefix=/registry --endpoints=" + m.Endpoint() + " --user=" + user + ":" + user
		out, err := exec.CommandContext(ctx, target.Path, strings.Fields("history "+args+flags)...).CombinedOutput()
		return string(out), err
	}
	page := func(user, path string) (int, string) {
		return get(t, nil, m.plain+path, "Authorization", "Basic "+base64.StdEncoding.EncodeToString([]byte(user+":"+user)))
	}
	const says = "right to read this history begins at revision 5"
	// Each of these pages shows the word to a user whose right reaches back.
	pages := []struct{ path, word, says string }{
		{apiPath + "objectversions", "private", `"restricted":true`},
		{apiPath + "objectversions?fieldSelector=from=2,to=3", "private", says},
		{apiPath + "namespaces/shop/objectversions/configmaps:gone:2", "private", says},
		{apiPath + "namespaces/shop/objectversions/configmaps:stays:4", "private", "inherited"},
		{apiPath + "objectversions?continue=" + base64.RawURLEncoding.EncodeToString(fmt.Appendf(nil,
			`{"from":5,"to":7,"key":%q,"revision":1}`, base64.StdEncoding.EncodeToString([]byte(gone)))), "private", "latest"},
		{console.Path + "object?at=2&key=" + gone, "private", says},
		{console.Path + "versions?key=" + stays, "private", says},
		{console.Path + "diff?from=3&key=" + stays, "private", says},
		{console.Path + "keys?at=2&prefix=" + prefix + "configmaps/shop/", "gone", says},
		{console.Path + "changed?from=1", "gone", says},
		{console.Path + "changed?from=1&of=" + prefix + "configmaps/shop/", "gone", says},
		{console.Path + "live?prefix=" + prefix, "gone", "stays"},
		{console.Path + "live/changes?from=2&prefix=" + prefix, "gone", "compacted before they could be shown"},
	}

	for _, user := range []string{"root", "everything", "former"} {
		for _, p := range pages {
			_, body := page(user, p.path)
			assert.Contains(t, body, p.word, "%s: %s", user, p.path)
		}
		must(m.logIn(t, user).Get(ctx, gone, clientv3.WithRev(2)))
		out, err := history(user, "manifests -n shop --at=3")
		require.NoError(t, err, out)
		require.Contains(t, out, "private", user)
	}

	for _, user := range []string{"new", "joined", "recreated", "regranted"} {
		for _, p := range pages {
			_, body := page(user, p.path)
			assert.NotContains(t, body, p.word, "%s: %s", user, p.path)
			assert.Contains(t, body, p.says, "%s: %s", user, p.path)
		}
		client := m.logIn(t, user)
		for _, op := range []clientv3.Op{
			clientv3.OpGet(gone, clientv3.WithRev(4)),
			clientv3.OpGet(prefix, clientv3.WithPrefix(), clientv3.WithRev(2), clientv3.WithSerializable()),
			clientv3.OpTxn(nil, []clientv3.Op{clientv3.OpGet(gone, clientv3.WithRev(2))}, nil),
		} {
			_, err := client.Do(ctx, op)
			require.ErrorIs(t, err, rpctypes.ErrCompacted, user)
		}
		must(client.Get(ctx, prefix, clientv3.WithPrefix(), clientv3.WithRev(5)))
		first := <-client.Watch(ctx, prefix, clientv3.WithPrefix(), clientv3.WithRev(4))
		require.EqualValues(t, 5, first.CompactRevision, user)
		// The deletion at revision 5 must neither name its key, nor be skipped: the client may have seen that key.
		first = <-client.Watch(ctx, prefix, clientv3.WithPrefix(), clientv3.WithRev(5))
		require.Empty(t, first.Events, user)
		require.EqualValues(t, 6, first.CompactRevision, user)
		first = <-client.Watch(ctx, stays, clientv3.WithRev(5), clientv3.WithPrevKV())
		require.Contains(t, string(first.Events[0].PrevKv.Value), "inherited", user)
	}

	// The dates also hold after a compaction, and after a restart.
	must(m.root.Compact(ctx, 7, clientv3.WithCompactPhysical()))
	require.NoError(t, m.Kill())
	require.NoError(t, m.Restart(ctx))
	for args, fails := range map[string]bool{
		"manifests -n shop --at=3": true, "diff -n shop --from=3": true,
		"changes -n shop --from=1": false, "versions configmaps/stays -n shop -w yaml": false,
	} {
		out, err := history("new", args)
		assert.Equal(t, fails, err != nil, "%s: %s", args, out)
		assert.Contains(t, out, says, args)
		assert.NotContains(t, out, "private", args)
	}
	out, err := history("new", "manifests -n shop --at=5")
	require.NoError(t, err, out)
	require.Contains(t, out, "inherited")
	code, _ := page("new", console.Path+"object?at=2&key="+gone)
	require.Equal(t, http.StatusForbidden, code)
}
