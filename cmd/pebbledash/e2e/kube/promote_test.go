//go:build linux

package kube

import (
	"context"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/e2e/backups"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

const (
	// envPromote turns TestPromotion on.
	envPromote = "PEBBLEDASH_KUBE_PROMOTE"

	mirrorClientURL = "https://127.0.0.1:2479"
	mirrorPeerURL   = "https://127.0.0.1:2480"
	mirrorOperators = "127.0.0.1:2483"

	// nsDepot comes back from the backups, and nsShop from the history.
	nsDepot = "depot"
)

// A promotion is a control plane that begins on one member of etcd, with a mirror beside it.
type promotion struct {
	*cluster
	mirror *storeMember
	// servers holds the client URLs of the store that takes writes.
	servers    []string
	auditFlags []string
	repository backups.Repository
	follower   *backups.Follower
}

// TestPromotion loses etcd, and promotes and grows its mirror as docs/mirror.md says. It then undoes two deletions from
// before the loss.
func TestPromotion(t *testing.T) {
	if os.Getenv(envRun) != "1" || os.Getenv(envPromote) != "1" {
		t.Skip("moves a control plane from etcd to its mirror: use `make kube-promote`")
	}
	b, err := decodeBinaries(os.Getenv(envChildBinaries))
	require.NoError(t, err)
	ours := b.store
	b.store = server.Peer(t, "etcd").Path
	p := &promotion{cluster: startCluster(t, layout{members: 1, beginsWithEtcd: true, outlastsPause: true}, workFolder(t), b, &report{})}
	p.bin.store = ours
	p.servers = p.endpoints(clientPort)
	p.startMirror(t)

	good := p.deleteNamespaces(t)
	p.loseEtcd(t)
	p.grow(t)

	// The mirror is the last endpoint, and only it has the past.
	deletion := p.read(t, "changes", "-n", nsShop, "--from="+good)
	require.Regexp(t, `admin \[system:masters.*deleted`, deletion)
	page, err := server.Fetch(t.Context(), p.creds.clientTLS(t), "https://"+mirrorOperators+"/console/versions?key="+p.prefix()+"/configmaps/shop/settings")
	require.NoError(t, err)
	require.Contains(t, page, "system:masters")
	t.Logf("%s\n%s", deletion, p.read(t, "apply", "-n", nsShop, "--at="+good, "--yes"))
	p.requireUndone(t, nsShop)
	// The webhook still works, and the new members copy its events.
	waitFor(t, "the author of the undo at a new member", func() bool {
		out, err := p.runHistory(t, "", append([]string{"versions", "configmaps/settings", "-n", nsShop}, p.clientFlags(p.servers[0])...)...)
		return err == nil && strings.Contains(out, "admin [system:masters")
	})

	// The follower has only ever known the mirror's URL.
	p.repository.WaitFor(t, p.revision(t))
	p.follower.End(t, syscall.SIGTERM)
	p.follower = p.repository.Follow(t, p.clientFlags(p.servers...)...)
	p.mirror.process.kill(t)
	p.waitReady(t, stepTimeout)
	undo := slices.Concat([]string{"apply", "-n", nsDepot, "--at=" + good}, p.clientFlags(p.servers...))
	waitFor(t, "the new members to refuse a moment before their history", func() bool {
		_, err := p.runHistory(t, "", append(undo, "--dry-run")...)
		return err != nil && strings.Contains(err.Error(), "history begins")
	})
	out, err := p.runHistory(t, "", slices.Concat(undo, p.repository.Flags, []string{"--yes"})...)
	require.NoError(t, err, out)
	t.Log("\n" + out)
	p.requireUndone(t, nsDepot)

	p.startStore(t, p.mirror)
	p.command(t, "status", "--wait")
	p.repository.WaitFor(t, p.revision(t))
	p.follower.End(t, syscall.SIGTERM)
	t.Log("\n" + p.repository.Run(t, "list") + p.repository.Run(t, "verify"))
	p.check(t)
	p.stop(t)
}

func (p *promotion) clientFlags(endpoints ...string) []string {
	return append(p.memberFlags(0)[1:], "--endpoints="+strings.Join(endpoints, ","))
}

// command runs a command of Pebbledash against the store that takes writes.
func (p *promotion) command(t *testing.T, args ...string) {
	t.Helper()
	runProgram(t, p.bin.store, append(args, p.clientFlags(p.servers...)...)...)
}

// read is like command, for "pebbledash history".
func (p *promotion) read(t *testing.T, args ...string) string {
	t.Helper()
	out, err := p.runHistory(t, "", append(args, p.clientFlags(p.servers...)...)...)
	require.NoError(t, err, out)
	return out
}

func (p *promotion) revision(t *testing.T) int64 {
	t.Helper()
	r, err := p.storeClient(t, p.servers[0]).Get(t.Context(), "k")
	require.NoError(t, err)
	return r.Header.Revision
}

func (p *promotion) killControlPlane(t *testing.T) {
	t.Helper()
	for _, other := range p.otherProcesses[:2] {
		other.kill(t)
	}
	p.apiserver.kill(t)
}

// restartControlPlane gives kube-apiserver the webhook, and the current servers. The controller manager and the scheduler
// restart too, because they may exit without it.
func (p *promotion) restartControlPlane(t *testing.T) {
	t.Helper()
	p.killControlPlane(t)
	args := slices.DeleteFunc(p.apiserverArgs(), func(arg string) bool { return strings.HasPrefix(arg, "--etcd-servers=") })
	args = append(args, "--etcd-servers="+strings.Join(p.servers, ","))
	p.apiserver = startProcess(p.t, p.dir, "kube-apiserver", p.bin.apiserver, append(args, p.auditFlags...)...)
	p.waitReady(t, 2*stepTimeout)
	for i, old := range p.otherProcesses[:2] {
		p.otherProcesses[i] = startProcess(p.t, p.dir, old.name, old.Cmd.Path, append(old.Cmd.Args[1:], "--leader-elect=false")...)
	}
}

// startMirror starts the mirror, its backups and its audit webhook.
func (p *promotion) startMirror(t *testing.T) {
	t.Helper()
	ca := p.creds.path("ca.crt")
	certificate := p.creds.path("server.crt")
	key := p.creds.path("server.key")
	p.mirror = &storeMember{name: "mirror", args: []string{
		"mirror", "--data-dir=" + filepath.Join(p.dir, "mirror.data"), "--from=" + p.servers[0],
		"--from-cacert=" + ca, "--from-cert=" + certificate, "--from-key=" + key, "--admit-all-certs",
		"--cert-file=" + certificate, "--key-file=" + key, "--audit-webhook-allowed-cn=" + auditSender,
		"--peer-cert-file=" + certificate, "--peer-key-file=" + key, "--peer-trusted-ca-file=" + ca, "--peer-client-cert-auth",
	}}
	p.startStore(t, p.mirror)
	runProgram(t, p.bin.store, append([]string{"status", "--wait"}, p.clientFlags(mirrorClientURL)...)...)

	keyFile := filepath.Join(p.dir, "backup.key")
	backups.Repository{Program: p.bin.store}.Run(t, "keygen", keyFile)
	p.repository = backups.Repository{Program: p.bin.store, Flags: []string{"--repository=" + filepath.Join(p.dir, "backups"), "--encryption-key-file=" + keyFile}}
	p.follower = p.repository.Follow(t, p.clientFlags(mirrorClientURL)...)
	p.repository.WaitFor(t, 1)
	p.auditFlags = p.installWebhook(t, mirrorOperators)
	p.restartControlPlane(t)
}

// deleteNamespaces fills two namespaces and deletes them. It returns a time at which they were whole.
func (p *promotion) deleteNamespaces(t *testing.T) string {
	t.Helper()
	for _, ns := range []string{nsShop, nsDepot} {
		p.kubectl(t, "create", "namespace", ns)
		p.kubectl(t, "-n", ns, "create", "deployment", "web", "--image="+image+":1")
		p.kubectl(t, "-n", ns, "create", "configmap", "settings", "--from-literal=colour=red")
		p.kubectl(t, "-n", ns, "create", "secret", "generic", "password", "--from-literal=p=hidden")
	}
	// Times are exact to a second, and a mirror refuses one at which it was behind.
	var good string
	poll(t, stepTimeout, "a time at which the mirror has both namespaces", func(ctx context.Context) bool {
		good = now().Add(-2 * time.Second).UTC().Format(time.RFC3339)
		out, err := p.runHistory(t, "", append([]string{"manifests", "secrets/password", "-n", nsDepot, "--at=" + good}, p.clientFlags(mirrorClientURL)...)...)
		pause(ctx)
		return err == nil && strings.Contains(out, "password")
	})
	p.repository.WaitFor(t, p.revision(t))
	p.kubectl(t, "delete", "namespace", nsShop, nsDepot, "--timeout=5m")
	p.repository.WaitFor(t, p.revision(t))
	waitFor(t, "the author of the deletion", func() bool {
		out, err := p.runHistory(t, "", append([]string{"versions", "namespaces/" + nsShop}, p.clientFlags(mirrorClientURL)...)...)
		return err == nil && strings.Count(out, "admin [system:masters") >= 2
	})
	return good
}

// loseEtcd destroys etcd, and makes the mirror the store.
func (p *promotion) loseEtcd(t *testing.T) {
	t.Helper()
	p.store[0].process.kill(t)
	require.NoError(t, os.RemoveAll(filepath.Join(p.dir, p.store[0].name+".data")))
	p.killControlPlane(t)
	p.store = []*storeMember{p.mirror}
	p.servers = []string{mirrorClientURL}
	p.command(t, "mirror", "promote", "--yes")
	p.restartControlPlane(t)
	p.wantKubectlError(t, "not found", "", "get", "namespace", nsShop)
}

// grow lets two members join at once, while kube-apiserver runs.
func (p *promotion) grow(t *testing.T) {
	t.Helper()
	p.layout = layout{members: 3, hidesPrefix: true, longLogs: true}
	p.store = nil
	p.makeStore()
	p.servers = append(p.endpoints(clientPort)[1:], mirrorClientURL)
	join := "--join=" + strings.Join(append(p.endpoints(peerPort)[1:], mirrorPeerURL), ",")
	for i, m := range p.store {
		m.args = slices.DeleteFunc(m.args, func(arg string) bool { return strings.HasPrefix(arg, "--initial-cluster=") })
		m.args = append(m.args, join, "--listen-operators-urls=https://"+address(auditPort, i), "--audit-webhook-allowed-cn="+auditSender)
	}
	p.mirror.args = append(p.mirror.args, join)
	p.store[0] = p.mirror
	p.startStore(t, p.store[1:]...)
	p.command(t, "status", "--wait")
	p.restartControlPlane(t)
	list, err := p.storeClient(t, p.servers...).MemberList(t.Context())
	require.NoError(t, err)
	require.Len(t, list.Members, 3)
}

// requireUndone checks that a namespace has its objects again, and that the controllers work in it.
func (p *promotion) requireUndone(t *testing.T, ns string) {
	t.Helper()
	require.Equal(t, "red", p.kubectl(t, "-n", ns, "get", "configmap", "settings", "-o", "jsonpath={.data.colour}"))
	require.Equal(t, "aGlkZGVu", p.kubectl(t, "-n", ns, "get", "secret", "password", "-o", "jsonpath={.data.p}"))
	poll(t, 2*stepTimeout, "a pod of the deployment", func(ctx context.Context) bool {
		p.check(t)
		pods, err := p.api.get(ctx, "/api/v1/namespaces/"+ns+"/pods")
		return err == nil && len(pods.Items) == 1
	})
}
