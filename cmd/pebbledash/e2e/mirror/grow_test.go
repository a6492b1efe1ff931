package mirror

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/pebbledash/pebbledash/pkg/testing/certs"
	"github.com/pebbledash/pebbledash/pkg/testing/etcdclient"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// peerFlags returns the flags of members that have an authority of their own.
func peerFlags(t *testing.T) []string {
	t.Helper()
	a, err := certs.New(t.TempDir(), "members")
	require.NoError(t, err)
	require.NoError(t, a.Issue("peer", "peer", "127.0.0.1"))
	return []string{"--peer-cert-file=" + a.Path("peer.crt"), "--peer-key-file=" + a.Path("peer.key"), "--peer-trusted-ca-file=" + a.Path("ca.crt")}
}

// A mirror that was started without a thought of growing gets a peer port, and stays a member whatever it loses. It admits no
// more than before.
func TestPromotedMirrorStaysAMember(t *testing.T) {
	begin(t)
	s := startSource(t, sourceConfig{hasTLS: true, hasAuth: true})
	s.put(secretKey, configMap("private", secretText))
	// The source might have revoked this certificate.
	namesake := issue(t, s.authority, "namesake", "root")
	m := newMirror(t, s.authority, s.fromFlags(s.members...)...)
	m.peerURL = ""
	m.start()
	m.awaitInStep(s)
	m.stop()
	require.Contains(t, checkExits(t, append(m.commandLine(), "--join="+freeURL(t, "https"))...), "only after its promotion")
	s.kill(s.members...)
	m.start()
	m.awaitAdmitted(m.tls)
	require.Contains(t, m.promoteByCommand(), "no peer port")
	require.ErrorContains(t, errorOf(m.client.MemberAdd(t.Context(), []string{freeURL(t, "https")})), "--listen-peer-urls")

	m.stop()
	m.peerURL = freeURL(t, "https")
	flags := peerFlags(t)
	m.args = append(m.args, flags...)
	m.start()
	m.awaitAdmitted(m.tls)
	list, err := m.client.MemberList(t.Context())
	require.NoError(t, err)
	require.Equal(t, []string{m.peerURL}, list.Members[0].PeerURLs)
	peers := []string{m.peerURL, freeURL(t, "https"), freeURL(t, "https")}
	join := "--join=" + strings.Join(peers, ",")
	for i, url := range peers[1:] {
		server.Run(t, server.Config{Binary: target.Path, Name: server.MemberName(i + 1), PeerURL: url, Args: append(slices.Clone(flags), join)})
	}

	m.args = append(m.args, join, "--from-user=root:"+password)
	for _, lose := range []func() error{
		func() error { return os.Truncate(filepath.Join(m.dir, "MIRROR"), 0) },
		func() error { return os.RemoveAll(m.dir) },
	} {
		m.kill()
		require.NoError(t, lose())
		m.start()
		await(t, "the mirror to serve as a member", func(ctx context.Context) error {
			require.NoError(t, m.process.CheckRunning())
			return readAs(ctx, etcdclient.Connect(t, m.tls, m.clientURL)[0], "root", password, secretKey, 0)
		})
		require.Error(t, readAs(t.Context(), etcdclient.Connect(t, namesake, m.clientURL)[0], "root", password, secretKey, 0))
		// It has forgotten that the source took the certificate's name for a login.
		require.ErrorIs(t, errorOf(m.client.Get(t.Context(), secretKey)), rpctypes.ErrUserEmpty)
		require.Contains(t, m.run("mirror", "status", "--user=root:"+password), "promoted")
	}
}

// The manual moves the files of a promoted mirror to kubeadm's member. That has another name, and other URLs.
func TestFilesOfPromotedMirrorServeAMember(t *testing.T) {
	begin(t)
	s := startSource(t, sourceConfig{})
	m := startMirror(s)
	m.awaitInStep(s)
	const key = "/registry/configmaps/shop/settings"
	good := s.put(key, configMap("settings", "before the loss"))
	s.do(func(ctx context.Context) error { return errorOf(s.client.Delete(ctx, key)) })
	m.awaitInStep(s)
	s.kill(s.members...)
	m.promoteByCommand()
	list, err := m.client.MemberList(t.Context())
	require.NoError(t, err)
	peers := []string{freeURL(t, "http"), freeURL(t, "http")}
	require.NoError(t, errorOf(m.client.MemberUpdate(t.Context(), list.Members[0].ID, peers[:1])))
	m.stop()

	dir := t.TempDir()
	require.NoError(t, os.Rename(filepath.Join(m.dir, "member"), filepath.Join(dir, "member")))
	require.Contains(t, checkExits(t, m.commandLine()...), "would begin an empty store")
	join := []string{"--join=" + strings.Join(peers, ",")}
	first := server.Run(t, server.Config{Binary: target.Path, Name: "n1", DataDir: dir, PeerURL: peers[0], Args: join})
	second := server.Run(t, server.Config{Binary: target.Path, Name: "n2", PeerURL: peers[1], Args: join})
	list, err = etcdclient.New(t, clientv3.Config{}, first.Endpoint()).MemberList(t.Context())
	require.NoError(t, err)
	require.ElementsMatch(t, []string{"n1", "n2"}, []string{list.Members[0].Name, list.Members[1].Name})

	manifests := []string{"history", "manifests", "configmaps/settings", "-n", "shop", fmt.Sprint("--at=", good), "--endpoints=" + second.Endpoint()}
	_, err = try(t, target.Path, manifests...)
	require.ErrorContains(t, err, "history begins")
	require.Contains(t, run(t, target.Path, append(manifests, "--endpoints="+freeURL(t, "http")+","+first.Endpoint())...), "before the loss")
}
