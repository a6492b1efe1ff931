package app

import (
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/testing/certs"
)

// The warning comes when users are turned on, and at each later start.
func TestOpenPeerPortIsReported(t *testing.T) {
	const warning = "a client's certificate also opens the peer port"
	dir := t.TempDir()
	ca, err := certs.New(dir, "shared")
	require.NoError(t, err)
	require.NoError(t, ca.Issue("member", "member", "127.0.0.1"))
	addresses := freeAddresses(t, 2)
	flags := []string{
		"--data-dir=" + filepath.Join(dir, "data"), "--bcrypt-cost=4", "--initial-cluster=default=https://" + addresses[1],
		"--listen-client-urls=https://" + addresses[0], "--advertise-client-urls=https://" + addresses[0],
		"--listen-peer-urls=https://" + addresses[1], "--initial-advertise-peer-urls=https://" + addresses[1],
	}
	for _, side := range []string{"--", "--peer-"} {
		flags = append(flags, side+"cert-file="+ca.Path("member.crt"), side+"key-file="+ca.Path("member.key"), side+"trusted-ca-file="+ca.Path("ca.crt"))
	}
	logOf := func(use func(), more ...string) string {
		m := start(t, nil, append(more, flags...)...)
		m.waitReady(t)
		use()
		m.cancel()
		require.NoError(t, m.result(t))
		return m.log.String()
	}
	enableUsers := func() {
		config, err := ca.Client("tenant")
		require.NoError(t, err)
		client := connect(t, config, "https://"+addresses[0])
		_, err = client.UserAdd(t.Context(), "root", "secret")
		require.NoError(t, err)
		_, err = client.UserGrantRole(t.Context(), "root", "root")
		require.NoError(t, err)
		_, err = client.AuthEnable(t.Context())
		require.NoError(t, err)
	}
	require.NotContains(t, logOf(func() {}), warning)
	require.Contains(t, logOf(enableUsers), warning)
	require.Contains(t, logOf(func() {}), warning)
	require.NotContains(t, logOf(func() {}, "--peer-cert-allowed-cn=member"), warning)
}
