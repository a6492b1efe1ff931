package rights

import (
	"fmt"
	"net/http"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// TestReleasedAuditLog reads the audit log that the previous release has written.
func TestReleasedAuditLog(t *testing.T) {
	t.Parallel()
	old := start(t, newAuthority(t), server.Config{Binary: server.PreviousRelease(t), Args: []string{auditFlag}})
	const object = `{"apiVersion":"v1","kind":"ConfigMap","metadata":{"namespace":"shop","name":"c","uid":"u"%s}}`
	now := func() string { return clock.Real{}.Now().UTC().Format("2006-01-02T15:04:05.000000Z") }
	received := now()
	put, err := old.root.Put(t.Context(), "/registry/configmaps/shop/c", fmt.Sprintf(object, ""))
	require.NoError(t, err)
	r, err := http.NewRequestWithContext(t.Context(), http.MethodPost, old.secure+"/audit", strings.NewReader(fmt.Sprintf(
		`{"kind":"EventList","apiVersion":"audit.k8s.io/v1","items":[{"auditID":"a","level":"RequestResponse","stage":"ResponseComplete",
		"requestURI":"/api/v1/namespaces/shop/configmaps",
		"verb":"create","user":{"username":"alice"},"objectRef":{"resource":"configmaps","namespace":"shop","name":"c"},
		"responseStatus":{"code":201},"requestReceivedTimestamp":%q,"stageTimestamp":%q,"responseObject":`+object+`}]}`,
		received, now(), fmt.Sprintf(`,"resourceVersion":"%d"`, put.Header.Revision))))
	require.NoError(t, err)
	resp, err := (&http.Transport{TLSClientConfig: old.clientTLS(t, "kube-apiserver"), DisableKeepAlives: true}).RoundTrip(r)
	require.NoError(t, err)
	require.NoError(t, resp.Body.Close())
	require.Equal(t, http.StatusOK, resp.StatusCode)

	versions := func(m *member) string {
		out, _ := exec.CommandContext(t.Context(), target.Path, "history", "versions", "configmaps/c", "-n", "shop", "--endpoints="+m.Endpoint(),
			"--cacert="+m.ca.Path("ca.crt"), "--cert="+m.ca.Path("server.crt"), "--key="+m.ca.Path("server.key")).CombinedOutput()
		return string(out)
	}
	require.Eventually(t, func() bool { return strings.Contains(versions(old), "alice") }, time.Minute, 100*time.Millisecond)
	_, err = old.Stop()
	require.NoError(t, err)
	require.Contains(t, versions(start(t, old.ca, server.Config{DataDir: old.DataDir(), Args: []string{auditFlag}})), "alice")
}
