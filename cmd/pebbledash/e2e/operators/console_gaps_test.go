package operators

import (
	"fmt"
	"html"
	"net/http"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/pebbledash/pebbledash/gateway/operators/v1alpha1"
)

// The tests in this file check that a page tells its reader when it is incomplete.

// pageFetcher returns a function that fetches a console page and asserts that the response has the given status
// code.
func pageFetcher(t *testing.T, port string) func(code int, format string, args ...any) string {
	t.Helper()
	return func(code int, format string, args ...any) string {
		t.Helper()
		got, body := httpGet(t, http.DefaultClient, "http://127.0.0.1:"+port+"/console/"+fmt.Sprintf(format, args...), nil)
		require.Equal(t, code, got, body)
		return html.UnescapeString(body)
	}
}

// putMany writes n keys at one revision, and returns that revision.
func putMany(t *testing.T, c *clientv3.Client, prefix string, n int) int64 {
	t.Helper()
	puts := make([]clientv3.Op, n)
	for i := range puts {
		puts[i] = clientv3.OpPut(fmt.Sprint(prefix, i), "v")
	}
	r, err := c.Txn(t.Context()).Then(puts...).Commit()
	require.NoError(t, err)
	return r.Header.Revision
}

func compact(t *testing.T, c *clientv3.Client, revision int64) {
	t.Helper()
	_, err := c.Compact(t.Context(), revision, clientv3.WithCompactPhysical())
	require.NoError(t, err)
}

func TestConsoleWithoutHistory(t *testing.T) {
	c, port := startConsole(t, "--history=false")
	page := pageFetcher(t, port)
	const key = "/registry/configmaps/two/0"
	first := putMany(t, c, "/registry/configmaps/two/", 1)
	_, err := c.Delete(t.Context(), key)
	require.NoError(t, err)
	compacted := putMany(t, c, "/registry/pods/two/compacted", 1)
	putMany(t, c, "/registry/pods/two/later", 1)
	compact(t, c, compacted)

	for _, path := range []string{"object?key=%s&at=%d", "diff?key=%s&from=%d", "changed?of=%s&from=%d"} {
		require.Contains(t, page(http.StatusNotFound, path, key, first), fmt.Sprint("history begins at revision ", compacted), path)
		require.Contains(t, page(http.StatusNotFound, path, key, compacted), "did not exist", path)
	}
	// The live page skips the compacted changes, and continues with those that remain.
	answer := page(http.StatusOK, "live/changes?from=%d", first)
	require.Contains(t, answer, fmt.Sprintf(`data-next="%d"`, compacted+1))
	require.Contains(t, answer, "compacted before they could be shown")
}

func TestConsoleWithoutHistoryOfSecrets(t *testing.T) {
	c, port := startConsole(t, "--history-retention=24h,secrets#0")
	page := pageFetcher(t, port)
	compacted := putMany(t, c, "/registry/pods/one/", 1)
	compact(t, c, compacted)
	const warning = "keeps no history of secrets"
	for _, path := range []string{"changed?of=one&from=%d", "keys?prefix=/registry/&at=%d"} {
		require.Contains(t, page(http.StatusOK, path, compacted-1), warning, path)
		require.NotContains(t, page(http.StatusOK, path, compacted), warning, path)
	}
}

func TestConsoleWithManyChanges(t *testing.T) {
	c, port := startConsole(t, "--max-txn-ops=1000")
	page := pageFetcher(t, port)
	first := putMany(t, c, "/registry/pods/one/", 1) // The console offers no undo to the empty store.
	pods := putMany(t, c, "/registry/pods/two/", 300)
	require.Contains(t, page(http.StatusOK, "live"), "Some changes of this revision are not shown.")

	for range 100 {
		// The "live" page reads only the most recent changes, and hides Leases. Write so many Leases that the page has
		// nothing to show.
		putMany(t, c, "/registry/leases/two/", 160)
	}
	live := page(http.StatusOK, "live")
	require.Contains(t, live, fmt.Sprintf(`Many earlier changes are not listed. <a href="/console/changed?of=&from=1&to=%d">`, pods))
	require.NotContains(t, live, "Nothing has changed")

	changed := page(http.StatusOK, "changed?from=1h")
	require.Contains(t, changed, "Older changes have not been read yet.")
	require.Regexp(t, `rel="next" href="[^"]*&from=\d+&to=\d+"`, changed, "the start of the period must not move")

	const warning = "also undoes any changes after revision"
	require.Contains(t, page(http.StatusOK, "changed?of=/registry/pods/&from=%d&to=%d", first, pods), warning)
	require.NotContains(t, page(http.StatusOK, "changed?of=/registry/pods/&from=%d", first), warning)
}

func TestConsoleDiffOfLongValues(t *testing.T) {
	c, port := startConsole(t)
	long := strings.Repeat("line\n", 20_000)
	before, err := c.Put(t.Context(), "long", long+"a")
	require.NoError(t, err)
	put(t, c, "long", long+"b")
	require.Contains(t, pageFetcher(t, port)(http.StatusOK, "diff?key=long&from=%d", before.Header.Revision), "Only the first 64 KiB are compared.")
}

// A member with a CORRUPT alarm must refuse to serve old versions, because an undo would write them back.
func TestObjectVersionsOfCorruptMember(t *testing.T) {
	c, port := startConsole(t)
	versions := "http://127.0.0.1:" + port + "/apis/" + v1alpha1.GroupVersion.String() + "/namespaces/one/objectversions"
	code, body := httpGet(t, http.DefaultClient, versions, nil)
	require.Equal(t, http.StatusOK, code, body)
	got, err := c.Get(t.Context(), "k")
	require.NoError(t, err)
	_, err = pb.NewMaintenanceClient(c.ActiveConnection()).Alarm(t.Context(),
		&pb.AlarmRequest{Action: pb.AlarmRequest_ACTIVATE, MemberID: got.Header.MemberId, Alarm: pb.AlarmType_CORRUPT})
	require.NoError(t, err)
	for _, query := range []string{"", "?fieldSelector=search%3Dwidget"} {
		code, body = httpGet(t, http.DefaultClient, versions+query, nil)
		require.Equal(t, http.StatusServiceUnavailable, code, body)
		require.Contains(t, body, "CORRUPT")
		require.Contains(t, body, `"MemberCorrupt"`, "clients look for this cause")
	}
}
