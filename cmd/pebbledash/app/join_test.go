package app

import (
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/app/options"
	"github.com/pebbledash/pebbledash/pkg/testing/etcdclient"
)

func TestPeerPortAdmitsOnlyWhoMayAddMembers(t *testing.T) {
	const (
		open   = "asks for no certificate"
		shared = "accepts the certificates of clients"
	)
	for setup, want := range map[string]string{
		"":                                  "",
		"users":                             open,
		"client-ca":                         open,
		"local-clients":                     open,
		"local-clients local-peers":         "",
		"local-clients local-peers users":   open,
		"client-ca peer-auto-tls":           open,
		"client-ca peer-ca users":           "",
		"peer-ca users":                     "",
		"client-ca peer-ca shared":          "",
		"client-ca peer-ca shared users":    shared,
		"client-ca peer-ca shared named":    shared,
		"client-ca peer-ca shared revoking": shared,
	} {
		has := func(word string) bool { return strings.Contains(setup, word) }
		urlOf := func(isSecure, isLocal bool) []url.URL {
			scheme := map[bool]string{false: "http", true: "https"}[isSecure]
			return []url.URL{{Scheme: scheme, Host: map[bool]string{false: "10.0.0.1:1", true: "127.0.0.1:1"}[isLocal]}}
		}
		file := map[bool]string{true: "file"}
		c := &options.CompletedConfig{
			ListenClientURLs: urlOf(has("client-ca"), has("local-clients")),
			ListenPeerURLs:   urlOf(has("peer-ca") || has("peer-auto-tls"), has("local-peers")),
		}
		c.TLS.TrustedCAFile = file[has("client-ca")]
		c.TLS.CRLFile = file[has("revoking")]
		c.TLS.AllowedNames = strings.Fields(file[has("named")])
		c.PeerTLS.TrustedCAFile = file[has("peer-ca")]
		if err := checkPeerPortAdmits(c, has("users"), has("shared")); want == "" {
			require.NoError(t, err, setup)
		} else {
			require.ErrorContains(t, err, want, setup)
		}
	}
}

// With users and an open peer port, only root can let a member in. That member still takes the cluster's quota.
func TestJoinNeedsTheRightToAddMembers(t *testing.T) {
	ctx := t.Context()
	_, addr := startSingle(t, "--bcrypt-cost=4", "--quota-backend-bytes=3Gi")
	anybody := etcdclient.New(t, clientv3.Config{}, addr)
	list, err := anybody.MemberList(ctx)
	require.NoError(t, err)
	_, err = anybody.UserAdd(ctx, "root", "secret")
	require.NoError(t, err)
	_, err = anybody.UserGrantRole(ctx, "root", "root")
	require.NoError(t, err)
	_, err = anybody.AuthEnable(ctx)
	require.NoError(t, err)

	at := freeAddresses(t, 2)
	flags := []string{
		"--name=second", "--data-dir=" + t.TempDir(), "--listen-client-urls=http://" + at[0], "--advertise-client-urls=http://" + at[0],
		"--listen-peer-urls=http://" + at[1], "--initial-advertise-peer-urls=http://" + at[1], "--join=" + list.Members[0].PeerURLs[0],
	}
	joiner := start(t, nil, flags...)
	require.Eventually(t, func() bool { return strings.Contains(joiner.log.String(), "the cluster admits no member by itself") }, time.Minute, 5*time.Millisecond)

	login := clientv3.Config{Username: "root", Password: "secret"}
	_, err = etcdclient.New(t, login, addr).MemberAdd(ctx, []string{"http://" + at[1]})
	require.NoError(t, err)
	require.ErrorIs(t, joiner.result(t), ErrRestart)
	start(t, nil, flags...).waitReady(t)
	status, err := etcdclient.New(t, login, at[0]).Status(ctx, at[0])
	require.NoError(t, err)
	require.EqualValues(t, 3<<30, status.DbSizeQuota)
}
