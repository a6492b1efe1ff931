package app

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/app/options"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/route"
)

// A cluster has stored pod#pods as the prefix /registry/pod. Its members keep these routes in a rolling upgrade, and so
// do a founder that starts late and a member that joins.
func TestLiteralRoutesStay(t *testing.T) {
	const stored = "etcd-prefix=/registry core=1 pods=2:/registry/pod,/registry/pod/"
	literal, err := route.Decode(stored)
	require.NoError(t, err)
	dir := t.TempDir()
	names := []string{"a", "b", "c", "d"}
	clients := freeAddresses(t, len(names))
	peers := freeAddresses(t, len(names))
	flags := func(i, size int) []string {
		var initial []string
		for j, name := range names[:size] {
			initial = append(initial, fmt.Sprintf("%s=http://%s", name, peers[j]))
		}
		return []string{
			"--resource-groups=pod#pods", "--name=" + names[i], "--data-dir=" + filepath.Join(dir, names[i]),
			"--listen-client-urls=http://" + clients[i], "--advertise-client-urls=http://" + clients[i],
			"--listen-peer-urls=http://" + peers[i], "--initial-advertise-peer-urls=http://" + peers[i],
			"--initial-cluster=" + strings.Join(initial, ","), "--strict-reconfig-check=false",
		}
	}
	asRelease := func(c *options.CompletedConfig) { c.Routes = literal }
	a := startWith(t, nil, asRelease, flags(0, 3)...)
	b := startWith(t, nil, asRelease, flags(1, 3)...)
	a.waitReady(t)
	b.waitReady(t)
	startEmpty := func(args ...string) {
		require.ErrorIs(t, start(t, nil, args...).result(t), ErrRestart)
		start(t, nil, args...).waitReady(t)
	}
	startEmpty(flags(2, 3)...)

	a.cancel()
	require.NoError(t, a.result(t))
	a = start(t, nil, flags(0, 3)...)
	a.waitReady(t)
	require.Contains(t, a.log.String(), "these resources are in the group core")

	_, err = connect(t, nil, clients[1]).MemberAdd(t.Context(), []string{"http://" + peers[3]})
	require.NoError(t, err)
	for _, endpoint := range clients[:3] {
		_, err := connect(t, nil, endpoint).MemberList(t.Context()) // It waits until the member knows the change.
		require.NoError(t, err)
	}
	startEmpty(append(flags(3, 4), "--initial-cluster-state=existing")...)
	for _, name := range names {
		require.Equal(t, stored, member.StoredRoutes(member.FilesDir(filepath.Join(dir, name))).String())
	}

	// The plural is another routing, and the stored one cannot change.
	a.cancel()
	require.NoError(t, a.result(t))
	require.ErrorContains(t, start(t, nil, append(flags(0, 3), "--resource-groups=pods#pods")...).result(t), "different --resource-groups")
}

// Released versions have read only the last of several --resource-groups. A cluster keeps the routes that they gave it.
func TestRoutesOfLastFlagStay(t *testing.T) {
	addresses := freeAddresses(t, 2)
	flags := []string{
		"--data-dir=" + t.TempDir(), "--listen-client-urls=http://" + addresses[0], "--advertise-client-urls=http://" + addresses[0],
		"--listen-peer-urls=http://" + addresses[1],
	}
	m := start(t, nil, append(flags, "--resource-groups=pods#pods")...)
	m.waitReady(t)
	m.cancel()
	require.NoError(t, m.result(t))

	m = start(t, nil, append(flags, "--resource-groups=events#events", "--resource-groups=pods#pods")...)
	m.waitReady(t)
	require.Contains(t, m.log.String(), "created with only the last of several --resource-groups")
}
