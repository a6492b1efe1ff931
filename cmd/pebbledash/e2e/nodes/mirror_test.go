package nodes

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

const (
	mirrorPage   = "docs/mirror.md"
	mirrorInStep = `[[ $(pebbledash mirror status -w json | jq -r .state) == "in step" ]]`
)

// undoWithMirror runs the first commands of the mirror's page on node 1, and stops that mirror again. Its directory stays.
func (l *lab) undoWithMirror() {
	l.step("undo")
	// The nodes have no apt, so installTools stands in for the first command.
	commands := strings.SplitN(l.blocks(mirrorPage, "A mirror beside etcd")[0], "\n", 3)
	pid := l.on(1, "exec 3>&1 >/var/log/mirror.log 2>&1\n"+strings.TrimSuffix(commands[1], "&")+"3>&- &\necho $! >&3")
	l.on(1, until(mirrorInStep)+"kubectl create namespace shop; kubectl -n shop create configmap web --from-literal=k=v")
	// The command asks for the state of a minute ago.
	l.on(1, "sleep 65; kubectl delete namespace shop\n"+strings.TrimSpace(commands[2])+" --yes")
	require.Equal(l.t, "v", l.on(1, "kubectl -n shop get configmap web -o jsonpath='{.data.k}'"))
	l.on(1, "kill "+pid+"\n"+until("[[ ! -e /proc/"+pid+" ]]"))
}

// TestMirror runs a mirror beside kubeadm's etcd, promotes it, and gives the nodes their members back.
func TestMirror(t *testing.T) {
	l := newLab(t, 2)
	l.size = 1 // The second node joins beside the mirror.
	l.initCluster("")
	l.size = 2
	l.on(2, "mkdir /etc/kubernetes/patches")
	l.installTools()
	shell := l.blocks(emergencyPage, "kubeadm")[0]
	atMirror := shell + "export ETCDCTL_ENDPOINTS=https://10.41.0.1:2479\n"
	l.undoWithMirror()

	l.step("static pod")
	l.on(1, "sed 's/10.0.0.1/10.41.0.1/g' manifests/kubeadm/mirror.yaml >/etc/kubernetes/manifests/pebbledash-mirror.yaml\n"+
		until("kubectl -n kube-system wait --for=condition=Ready pod/pebbledash-mirror-n1"))
	l.join(2)
	l.on(2, until(apiServerReady)+"kubectl create configmap before\n"+atMirror+
		until("etcdctl get /registry/configmaps/default/before --keys-only | grep before")+until(mirrorInStep)+"pebbledash mirror compare")
	require.Equal(t, "pod/etcd-n1", l.on(1, "kubectl -n kube-system get pods -l component=etcd --field-selector=spec.nodeName=n1 -o name"))
	_, err := l.try(2, "curl -sSk https://10.41.0.1:2479/version")
	require.Error(t, err, "the mirror serves a client without a certificate")

	l.step("promote")
	steps := l.blocks(mirrorPage, "With kubeadm")
	l.onAll(shell + steps[0])
	l.on(1, shell+steps[1])

	l.step("grow")
	l.onAll(shell + "image=registry.example.com/pebbledash/etcd:v0.5.0 peers=https://10.41.0.1:2380,https://10.41.0.2:2380\n" + steps[2])
	for n := 1; n <= l.size; n++ {
		l.on(n, until(apiServerReady)+fmt.Sprint("kubectl get configmap before; kubectl create configmap last-", n))
	}
	require.Len(t, strings.Split(l.on(1, shell+"etcdctl member list"), "\n"), 2)
	require.Contains(t, l.on(1, shell+"pebbledash history versions configmaps/web -n shop"), "deleted")
}

// TestChartOfMirror mirrors a store with users, promotes the mirror, and grows it.
func TestChartOfMirror(t *testing.T) {
	l := newLab(t, 1)
	l.initCluster("")
	l.installTools()
	r := l.prepareChart()

	l.step("install the mirror")
	// Kubernetes must not expand this password.
	const source = "password='$(POD_NAME)$$'; export ETCDCTL_ENDPOINTS=http://10.41.0.1:3379\n"
	pid := l.on(1, "pebbledash --data-dir=/root/source --{listen,advertise}-client-urls=http://10.41.0.1:3379 "+
		"--listen-peer-urls=http://127.0.0.1:3380 >/var/log/source.log 2>&1 &\necho $!")
	l.on(1, source+until("etcdctl put k v")+`etcdctl user add "root:$password"; etcdctl user grant-role root root; etcdctl auth enable
		kubectl create secret generic user --from-literal=username=root --from-literal=password="$password"
		helm install pebbledash `+chart+chartValues+" --set members=1,mirror.from={$ETCDCTL_ENDPOINTS},mirror.userSecret=user")
	const atMirror = "export ETCDCTL_ENDPOINTS=https://pebbledash-0.pebbledash.pebbledash.svc:2379 " +
		"ETCDCTL_CACERT=/root/server/ca.crt ETCDCTL_CERT=/root/server/tls.crt ETCDCTL_KEY=/root/server/tls.key\n"
	l.on(1, atMirror+until(mirrorInStep)+"helm upgrade pebbledash "+chart+" --reuse-values --wait")
	_, err := r.tryResize(3)
	require.Error(t, err)

	l.step("promote")
	l.on(1, atMirror+"kill "+pid+"\n"+until("[[ ! -e /proc/"+pid+" ]]")+"pebbledash mirror promote --yes\n"+l.blocks(chartPage, "A mirror")[1])
	l.must(r.tryResize(3))
	l.on(1, atMirror+until(`[[ $(etcdctl member list | grep -c 'false$') == 3 ]]`))
	require.Equal(t, "v", l.on(1, atMirror+"etcdctl get k --print-value-only"))
}
