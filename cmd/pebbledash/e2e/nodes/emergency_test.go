package nodes

import (
	"os"
	"runtime"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

const (
	emergencyPage = "docs/operations/emergency.md"
	restorePage   = "docs/operations/restore.md"
	quorumPage    = "docs/operations/lost-quorum.md"
	replacePage   = "docs/operations/members.md"
)

// installTools puts the released program and etcdctl on all nodes.
func (l *lab) installTools() {
	etcdctl, err := os.ReadFile(server.Peer(l.t, "etcdctl").Path)
	require.NoError(l.t, err)
	require.NoError(l.t, os.WriteFile(l.dir+"/share/etcdctl", etcdctl, 0o700))
	l.on(1, "tar -C /share --strip-components=1 -xf dist/*-linux-"+runtime.GOARCH+".tar.gz")
	l.onAll("ln -s /share/{pebbledash,etcdctl} /usr/local/bin/")
}

// TestEmergencies restores a kubeadm cluster, loses a node, loses the quorum, and grows again.
func TestEmergencies(t *testing.T) {
	l := newPebbledashLab(t, 3)
	l.installTools()
	ask := l.blocks(emergencyPage, "kubeadm")
	shell := ask[0]
	l.onAll(shell + strings.TrimSpace(ask[1]) + " --wait") // A warning about the test's machine is no failure.
	requireCluster := func(members int, configMaps ...string) {
		t.Helper()
		for n := 1; n <= members; n++ {
			l.on(n, until(apiServerReady))
		}
		require.Len(t, strings.Split(l.on(1, shell+"etcdctl member list"), "\n"), members)
		names := l.on(1, "kubectl get configmaps --field-selector=metadata.name!=kube-root-ca.crt -o jsonpath='{.items[*].metadata.name}'")
		require.ElementsMatch(t, configMaps, strings.Fields(names))
	}

	l.step("restore")
	l.on(1, shell+"kubectl create configmap saved; etcdctl snapshot save /share/snapshot.db; kubectl create configmap unsaved")
	l.on(2, "cp /share/snapshot.db /var/backups/")
	restore := l.blocks(restorePage, "kubeadm")
	l.onAll(shell + restore[0])
	l.on(2, shell+restore[1])
	l.on(1, shell+restore[2]) // Its flags name no other member.
	l.on(3, shell+restore[2])
	requireCluster(3, "saved")

	l.step("lose a node")
	lose := shell + "stop_control_plane; systemctl stop kubelet; mv /var/lib/etcd/member /root/"
	remove := l.blocks(replacePage, "kubeadm")
	force := shell + l.blocks(quorumPage, "kubeadm")[0]
	l.on(3, lose)
	l.on(1, "node=n3\n"+shell+remove[0]+remove[1]+"kubectl create configmap later")
	requireCluster(2, "saved", "later")
	_, err := l.try(1, force)
	require.ErrorContains(t, err, "the member refuses")

	l.step("lose the quorum")
	l.on(2, lose)
	l.on(1, until("curl -sf 127.0.0.1:2381/quorum/lost")+force)
	requireCluster(1, "saved", "later")
	l.on(1, "node=n2\n"+shell+remove[1])
	l.on(2, "kubeadm reset --force --skip-phases=remove-etcd-member")
	l.join(2)
	requireCluster(2, "saved", "later")
}
