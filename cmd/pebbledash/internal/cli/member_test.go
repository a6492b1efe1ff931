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

func TestWaitExplainsMissingPods(t *testing.T) {
	down := errors.New("connection refused")
	require.Equal(t, down, explainMissingPods(down))
	require.ErrorContains(t, explainMissingPods(errors.Join(down, &net.DNSError{IsNotFound: true})), "scheduling.antiAffinity=preferred")
}
