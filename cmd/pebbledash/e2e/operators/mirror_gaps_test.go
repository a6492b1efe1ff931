package operators

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/pebbledash/pebbledash/gateway/migrationpb"
	"github.com/pebbledash/pebbledash/gateway/operators/v1alpha1"
)

// copyWithGap plays a migration that misses the revisions between 3 and 10. Of the config maps in the namespace shop,
// "a" is red at revision 2, green at 7 and blue at 11, and "b" exists from revision 3 until some time in the gap.
func copyWithGap(t *testing.T, c *clientv3.Client) {
	t.Helper()
	client := migrationpb.NewMigrationClient(c.ActiveConnection())
	stream, err := client.Mirror(t.Context())
	require.NoError(t, err)
	begin := func(base int64) {
		_, err := client.Begin(t.Context(), &migrationpb.BeginRequest{Source: &migrationpb.Source{ClusterId: 1}, Base: base})
		require.NoError(t, err)
	}
	last := int64(1)
	sight := func() {
		_, err := client.Sight(t.Context(), &migrationpb.SightRequest{ClusterId: 1, Revision: last})
		require.NoError(t, err)
	}
	send := func(revision int64, changes ...*migrationpb.Change) {
		sight()
		defer sight()
		require.NoError(t, stream.Send(&migrationpb.MirrorRequest{
			ClusterId: 1, After: last, CompactRevision: revision, Revisions: []*migrationpb.Revision{{Revision: revision, Changes: changes}},
		}))
		_, err := stream.Recv()
		require.NoError(t, err)
		last = revision
	}
	write := func(name, colour string, create, version int64) *migrationpb.Change {
		return &migrationpb.Change{
			Key: []byte("/registry/configmaps/shop/" + name), Value: []byte(configMapJSON("shop", name, colour)), CreateRevision: create, Version: version,
		}
	}
	begin(0)
	send(2, write("a", "red", 2, 1))
	send(3, write("b", "white", 3, 1))
	begin(10)
	send(4, &migrationpb.Change{Key: []byte("/registry/configmaps/shop/b"), Deleted: true})
	send(7, write("a", "green", 2, 3))
	send(10)
	send(11, write("a", "blue", 2, 4))
}

// TestHistoryWithGap reads a history with a gap through the operators' API, the commands and the console.
func TestHistoryWithGap(t *testing.T) {
	c, api := start(t, "--console")
	copyWithGap(t, c)
	const refusal = `nearest usable moments are revision 3 \(.*\) and revision 10 \(`
	const note = `missing or misdated between revision 3 \(.*\) and revision 10 \(`

	versions := api + apiPath + "namespaces/shop/objectversions?fieldSelector="
	code, body := httpGet(t, http.DefaultClient, versions+url.QueryEscape("from=3,to=3"), nil)
	require.Equal(t, http.StatusOK, code, body)
	var list v1alpha1.ObjectVersionList
	require.NoError(t, json.Unmarshal([]byte(body), &list))
	require.Len(t, list.Items, 2)
	require.Len(t, list.History.Gaps, 1)
	require.EqualValues(t, 10, list.History.Since, "older clients must not take the gap for complete history")
	code, body = httpGet(t, http.DefaultClient, versions+url.QueryEscape("from=5,to=5"), nil)
	require.Equal(t, http.StatusBadRequest, code, body)
	require.Regexp(t, refusal, body)

	moments := []string{"5"}
	gap := list.History.Gaps[0]
	if inside := gap.FromTime.Add(time.Millisecond); inside.Before(gap.ToTime.Time) {
		moments = append(moments, inside.UTC().Format(time.RFC3339Nano))
	}

	kubeconfig := filepath.Join(t.TempDir(), "kubeconfig")
	require.NoError(t, os.WriteFile(kubeconfig, fmt.Appendf(nil, `{"current-context":"c","clusters":[{"name":"c","cluster":{"server":%q}}],`+
		`"contexts":[{"name":"c","context":{"cluster":"c"}}]}`, api), 0o600))
	for _, connection := range []string{"--endpoints=" + c.Endpoints()[0], "--kubeconfig=" + kubeconfig} {
		history := func(wantCode int, command string) string {
			t.Helper()
			cmd := exec.CommandContext(t.Context(), target.Path, strings.Fields("history "+command+" -n shop "+connection)...)
			out, _ := cmd.CombinedOutput()
			require.Equal(t, wantCode, cmd.ProcessState.ExitCode(), "%s: %s", cmd, out)
			require.NotContains(t, string(out), "history begins", cmd)
			return string(out)
		}
		require.Regexp(t, `(?s)colour: red.*colour: white`, history(0, "manifests --at=3"))
		require.Contains(t, history(0, "manifests --at=10"), "colour: green")
		require.Regexp(t, `(?s)- +colour: red.*\+ +colour: blue.*- +colour: white`, history(0, "diff --from=3"))
		require.Regexp(t, `(?s)created.*`+note+`.*deleted`, history(0, "changes --from=1"))
		require.Regexp(t, `(?s)created.*`+note+`.*blue`, history(0, "versions cm/a"))
		for _, command := range []string{"changes", "versions cm/a"} {
			require.Regexp(t, `"what":"gap".*"gap":\{"from":3,"to":10,"fromTime":".*","toTime":"`, history(0, command+" --from=2 -w json"))
			require.NotContains(t, history(0, command+" --from=2 --to=3"), "gap")
			require.NotContains(t, history(0, command+" --from=10"), "gap")
		}
		for _, at := range moments {
			for _, command := range []string{"manifests --at=", "diff --from=", "diff --from=2 --to="} {
				require.Regexp(t, refusal, history(1, command+at))
			}
			if strings.HasPrefix(connection, "--kubeconfig") {
				require.Regexp(t, refusal, history(1, "apply --at="+at))
			}
			require.Regexp(t, note, history(0, "changes --from="+at))
			require.Regexp(t, note, history(0, "versions cm/a --to="+at))
		}
	}

	page := pageFetcher(t, api[strings.LastIndex(api, ":")+1:])
	const key = "/registry/configmaps/shop/a"
	for _, path := range []string{"object?key=" + key + "&at=", "keys?prefix=/registry/configmaps/shop/&at=", "diff?key=" + key + "&from="} {
		require.NotContains(t, page(http.StatusOK, "%s3", path), "history begins", path)
		for _, at := range moments {
			require.Regexp(t, refusal, page(http.StatusNotFound, "%s%s", path, at), path)
		}
	}
	for _, path := range []string{"changed?of=shop&from=2", "versions?key=" + key} {
		body := page(http.StatusOK, "%s", path)
		require.Regexp(t, note, body, path)
		require.Contains(t, body, "&from=3&to=10", "a change in the gap links to a difference across the gap")
		require.NotContains(t, body, "history begins", path)
		require.NotRegexp(t, note, page(http.StatusOK, "%s&to=3", path), path)
	}
}
