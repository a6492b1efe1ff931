package rights

import (
	"net/http"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// auditFlag accepts audit events only from the common name "kube-apiserver". No caller in
// testdata/table.txt has that name.
const auditFlag = "--audit-webhook-allowed-cn=kube-apiserver"

func TestOnlyKubeAPIServerSendsAuditEvents(t *testing.T) {
	t.Parallel()
	m := start(t, newAuthority(t), server.Config{Args: []string{auditFlag}})
	m.enableAuth(t)
	foreign, err := newAuthority(t).Client("kube-apiserver")
	require.NoError(t, err)
	foreign.RootCAs = m.ca.Anonymous().RootCAs
	for c, want := range map[caller]int{
		{"kube-apiserver", m.clientTLS(t, "kube-apiserver")}: http.StatusOK,
		{"root", m.clientTLS(t, "root")}:                     http.StatusForbidden,
		{"another authority", foreign}:                       http.StatusUnauthorized,
		{"no certificate", m.ca.Anonymous()}:                 http.StatusUnauthorized,
	} {
		r, err := http.NewRequestWithContext(t.Context(), http.MethodPost, m.secure+"/audit",
			strings.NewReader(`{"kind":"EventList","apiVersion":"audit.k8s.io/v1","items":[]}`))
		require.NoError(t, err)
		resp, err := (&http.Transport{TLSClientConfig: c.tls, DisableKeepAlives: true}).RoundTrip(r)
		require.NoError(t, err)
		require.NoError(t, resp.Body.Close())
		require.Equal(t, want, resp.StatusCode, c.name)
	}
}
