package cli

import (
	"crypto/tls"
	"errors"
	"io"
	"log"
	"net"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// startSingle starts a cluster of one member with these additional flags, and returns its address for clients.
func startSingle(t *testing.T, flags ...string) string {
	t.Helper()
	member := server.Run(t, server.Config{Binary: server.PebbledashOnly(t).Path, Args: flags})
	return strings.TrimPrefix(member.Endpoint(), "http://")
}

// Each way in which commands connect must name the TLS flags that are missing.
func TestCommandsNameMissingTLSFlags(t *testing.T) {
	member := httptest.NewUnstartedServer(nil)
	member.TLS = &tls.Config{ClientAuth: tls.RequireAnyClientCert}
	member.Config.ErrorLog = log.New(io.Discard, "", 0)
	member.StartTLS()
	defer member.Close()
	address := member.Listener.Addr().String()
	for command, prefix := range map[string]string{
		"history versions deployments/web -n shop --endpoints=": "",
		"find -n shop --endpoints=":                             "",
		"members shrink --keep=a --dry-run --endpoints=":        "",
		"members repair a --endpoints=":                         "",
		"members retire a --endpoints=":                         "",
		"check --endpoints=":                                    "",
		"status --endpoints=":                                   "",
		"console ":                                              "",
		"migrate status --to=http://":                           "to-",
	} {
		code, stdout, stderr := runMain(t, nil, strings.Fields(command+address)...)
		require.Equal(t, exitFailed, code, command)
		require.Regexp(t, "uses TLS.*set --"+prefix+"cacert.*set --"+prefix+"cert and --"+prefix+"key", stdout+stderr, command)
	}
}

func TestRepairNeedsARefusal(t *testing.T) {
	endpoints := "--endpoints=" + startSingle(t)
	for name, want := range map[string]string{"default": "member default is running on its files", "b": `0 members have the name "b"`} {
		code, stdout, stderr := runMain(t, nil, "members", "repair", name, endpoints)
		require.Equal(t, exitFailed, code)
		require.Empty(t, stdout)
		require.Contains(t, stderr, want)
	}
}

func TestRetireRefusesMistakes(t *testing.T) {
	endpoints := "--endpoints=" + startSingle(t)
	for name, want := range map[string]string{"default": "is the only voter", "b": `no member has the name or ID "b"; the members are "default"`} {
		code, stdout, stderr := runMain(t, nil, "members", "retire", name, endpoints)
		require.Equal(t, exitFailed, code)
		require.Empty(t, stdout)
		require.Contains(t, stderr, want)
	}
}

// A member is not dead just because the command cannot reach its client URL. The leader's own check is off here.
func TestRetireThroughOneEndpoint(t *testing.T) {
	if testing.Short() {
		t.Skip("starts a cluster")
	}
	flags := []string{"--strict-reconfig-check=false", "--advertise-client-urls=http://127.0.0.1:1"}
	c := server.RunCluster(t, server.Config{Binary: server.PebbledashOnly(t).Path, Args: flags}, 3)
	retire := func(wantCode int, args ...string) string {
		t.Helper()
		code, stdout, stderr := runMain(t, nil, append([]string{"members", "retire", "--endpoints=" + c[0].Endpoint()}, args...)...)
		require.Equal(t, wantCode, code, "%s%s", stdout, stderr)
		return stdout + stderr
	}
	require.Contains(t, retire(0, "m1", "--dry-run"), "would retire")
	require.NoError(t, c[2].Kill())
	require.Eventually(t, func() bool {
		code, _, _ := runMain(t, nil, "members", "retire", "m3", "--dry-run", "--endpoints="+c[0].Endpoint())
		return code == 0
	}, 2*time.Minute, 100*time.Millisecond, "the others have no leader")
	require.Contains(t, retire(exitFailed, "m2"), "would cost the quorum")
	require.Contains(t, retire(0, "m3"), "retired")
}

func TestWaitExplainsMissingPods(t *testing.T) {
	down := errors.New("connection refused")
	require.Equal(t, down, explainMissingPods(down))
	require.ErrorContains(t, explainMissingPods(errors.Join(down, &net.DNSError{IsNotFound: true})), "scheduling.antiAffinity=preferred")
}
