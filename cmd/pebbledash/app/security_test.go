package app

import (
	"crypto/tls"
	"io"
	"net"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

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

// isAdmitted opens a connection to a peer port, and reports whether the member greets it.
func isAdmitted(t *testing.T, ca *certs.Authority, address, commonName string, hosts ...string) (net.Conn, bool) {
	t.Helper()
	pair, err := ca.KeyPair(commonName, hosts...)
	require.NoError(t, err)
	config := ca.Anonymous()
	config.Certificates = []tls.Certificate{pair}
	config.NextProtos = []string{"h2"}
	conn, err := (&tls.Dialer{Config: config}).DialContext(t.Context(), "tcp", address)
	require.NoError(t, err) // In TLS 1.3 a refusal comes after the client's handshake.
	t.Cleanup(func() { _ = conn.Close() })
	_, _ = io.WriteString(conn, "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\x00\x00\x00\x04\x00\x00\x00\x00\x00")
	_, err = conn.Read(make([]byte, 1))
	return conn, err == nil
}

// The members have common names of their own, and each of them is also a user without the role root.
func TestPeerPortRefusesUsers(t *testing.T) {
	dir := t.TempDir()
	ca, err := certs.New(dir, "shared")
	require.NoError(t, err)
	at := freeAddresses(t, 4)
	startAll := func() (all []*process) {
		for i, name := range []string{"a", "b"} {
			flags := []string{
				"--name=" + name, "--data-dir=" + filepath.Join(dir, name), "--initial-cluster=a=https://" + at[2] + ",b=https://" + at[3],
				"--listen-client-urls=https://" + at[i], "--advertise-client-urls=https://" + at[i], "--client-cert-auth",
				"--listen-peer-urls=https://" + at[2+i], "--initial-advertise-peer-urls=https://" + at[2+i],
				"--heartbeat-interval=20", "--election-timeout=300",
			}
			require.NoError(t, ca.Issue(name, "peer-"+name, "127.0.0.1"))
			for _, side := range []string{"--", "--peer-"} {
				flags = append(flags, side+"cert-file="+ca.Path(name+".crt"), side+"key-file="+ca.Path(name+".key"), side+"trusted-ca-file="+ca.Path("ca.crt"))
			}
			all = append(all, start(t, nil, flags...))
		}
		for _, m := range all {
			m.waitReady(t)
		}
		return all
	}
	members := startAll()
	config, err := ca.Client("root")
	require.NoError(t, err)
	root := connect(t, config, "https://"+at[0])
	for _, name := range []string{"root", "tenant", "peer-a", "peer-b"} {
		_, err = root.UserAddWithOptions(t.Context(), name, "", &clientv3.UserAddOptions{NoPassword: true})
		require.NoError(t, err)
	}
	_, err = root.UserGrantRole(t.Context(), "root", "root")
	require.NoError(t, err)
	early, ok := isAdmitted(t, ca, at[2], "tenant")
	require.True(t, ok, "users are still off")
	_, err = root.AuthEnable(t.Context())
	require.NoError(t, err)
	_, _ = io.Copy(io.Discard, early)
	require.Contains(t, members[0].log.String(), "closing a connection whose certificate is now refused")

	check := func() {
		_, err := root.Put(t.Context(), "k", "v")
		require.NoError(t, err, "the members still reach each other")
		for name, want := range map[string]bool{"tenant": false, "root": true, "deleted": false} {
			_, ok := isAdmitted(t, ca, at[2], name)
			require.Equal(t, want, ok, name)
		}
		for name, want := range map[string]bool{"tenant": false, "joining": true} {
			_, ok := isAdmitted(t, ca, at[2], name, "127.0.0.1")
			require.Equal(t, want, ok, "%s with an address", name)
		}
	}
	check()
	for _, m := range members {
		m.cancel()
		require.NoError(t, m.result(t))
	}
	startAll()
	check()
}
