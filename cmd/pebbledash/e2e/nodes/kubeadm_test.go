package nodes

import (
	"fmt"
	"os"
	"testing"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/pebbledash/pebbledash/pkg/pemfile"
)

const (
	kubeadmPage = "manifests/kubeadm/README.md"
	// lenientKubeadm skips the checks for CoreDNS and for the kernel's configuration, which the nodes lack.
	lenientKubeadm = `kubeadm() { command kubeadm "$@" --ignore-preflight-errors=SystemVerification,CoreDNSUnsupportedPlugins,CoreDNSMigration,CreateJob; }
`
	apiServerReady = "curl -skfm 5 https://127.0.0.1:6443/readyz"
	apiServerPID   = "pgrep -x kube-apiserver"
	storePID       = "pgrep -of '^etcd '"
)

// initCluster makes all nodes control-plane nodes. The argument is appended to the ClusterConfiguration.
func (l *lab) initCluster(more string) {
	l.step("kubeadm init")
	config, err := os.ReadFile("testdata/kubeadm.yaml")
	require.NoError(l.t, err)
	config = fmt.Appendf(config, "kubernetesVersion: %s\n%s", l.fromVersion, more)
	require.NoError(l.t, os.WriteFile(l.path(1, "/root/kubeadm.yaml"), config, 0o600))
	l.onAll("mkdir -p /etc/kubernetes/patches")
	l.on(1, "cd /root\n"+l.blocks(kubeadmPage, "A new cluster")[0])
	l.on(1, "tar -cf /share/pki.tar /etc/kubernetes/pki/{ca,sa,front-proxy-ca,etcd/ca}.*")
	for n := 2; n <= l.size; n++ {
		l.join(n)
	}
	l.onAll(until(apiServerReady))
}

func (l *lab) join(n int) {
	l.step("kubeadm join")
	l.on(n, lenientKubeadm+"tar -C / -xf /share/pki.tar\n"+l.on(1, "kubeadm token create --print-join-command")+
		" --control-plane --patches=/etc/kubernetes/patches")
}

// connectKubeadm connects to the store below kube-apiserver.
func (l *lab) connectKubeadm() *clientv3.Client {
	pki := l.path(1, "/etc/kubernetes/pki/")
	config, err := pemfile.LoadClientTLS("", pki+"etcd/ca.crt", pki+"apiserver-etcd-client.crt", pki+"apiserver-etcd-client.key")
	require.NoError(l.t, err)
	var endpoints []string
	for n := 1; n <= l.size; n++ {
		endpoints = append(endpoints, fmt.Sprintf("https://10.41.0.%d:2379", n))
	}
	return l.connect(config, endpoints...)
}

// awaitStore waits until the named program is the ready store of every node.
func (l *lab) awaitStore(program string) {
	l.onAll(until(`[[ $(readlink /proc/$(` + storePID + `)/exe) == */` + program + ` ]] && curl -sfm 2 127.0.0.1:2381/readyz`))
}

// setImageTag edits the ClusterConfiguration. An empty tag selects etcd.
func (l *lab) setImageTag(tag string) {
	edit := `/^        image\(Repository\|Tag\):/d`
	if tag != "" {
		edit += `; s|^      local:|&\n        imageRepository: registry.example.com/pebbledash\n        imageTag: ` + tag + "|"
	}
	require.NoError(l.t, os.WriteFile(l.path(1, "/root/edit.sed"), []byte(edit), 0o600))
	l.on(1, "export KUBE_EDITOR='sed -i -f /root/edit.sed'\n"+l.blocks(kubeadmPage, "Convert a cluster")[1])
}

// underLoad starts clients of the store and of kube-apiserver. The returned function runs a step, and checks them.
func (l *lab) underLoad() func(name string, step func()) {
	direct := l.loadStore(l.connectKubeadm())
	indirect := l.loadKubernetes()
	return func(name string, step func()) {
		l.step("%s", name)
		step()
		direct.check()
		indirect.check()
	}
}

// prepared prepares the nodes for a swap, and runs it. kube-apiserver must outlast it.
func (l *lab) prepared(swap func()) {
	apiServers := l.onAll(apiServerPID)
	stores := l.onAll(storePID)
	l.onAll(until("kubectl -n kube-system get pod etcd-$(hostname)") + l.blocks(kubeadmPage, "Prepare a swap")[0])
	l.onAll(until("kubectl -n kube-system exec etcd-$(hostname) -- etcd --version"))
	require.Equal(l.t, stores, l.onAll(storePID), "the preparation has restarted a member")
	swap()
	require.Equal(l.t, apiServers, l.onAll(apiServerPID), "kube-apiserver has restarted")
	for _, mode := range l.onAll("stat -c %a /etc/kubernetes/manifests/etcd.yaml") {
		require.Equal(l.t, "600", mode)
	}
}

func (l *lab) convert() {
	swap := l.blocks(kubeadmPage, "Convert a cluster")[0]
	l.on(1, swap)
	require.Equal(l.t, "2", l.on(1, "cd /etc/kubernetes; grep -cvxFf etcd.yaml.before manifests/etcd.yaml"))
	if l.size > 1 {
		l.on(1, until("curl -sm 2 '127.0.0.1:2381/readyz?verbose' | grep 'conversion.*n3'"))
	}
	for n := 2; n <= l.size; n++ {
		l.on(n, swap)
		l.requirePatched(n, "v0.5.0")
	}
	l.awaitStore("pebbledash")
}

func (l *lab) requirePatched(node int, tag string) {
	require.Regexp(l.t, `(?s)pebbledash/etcd:`+tag+`.*readinessProbe.*/readyz.*startupProbe.*/livez`, l.on(node, "cat /etc/kubernetes/manifests/etcd.yaml"))
}

func (l *lab) upgrade() {
	l.onAll(l.blocks(kubeadmPage, "The startup probe")[0])
	l.setImageTag("v0.5.1")
	l.on(1, "kubectl wait --for=condition=Ready nodes --all --timeout=5m")
	for n := 1; n <= l.size; n++ {
		l.on(n, lenientKubeadm+"version="+l.version+"\n"+l.blocks(kubeadmPage, "Upgrade")[min(n-1, 1)])
		l.requirePatched(n, "v0.5.1")
	}
	l.awaitStore("pebbledash")
}

// downgrade takes the upgrade back.
func (l *lab) downgrade() {
	l.setImageTag("v0.5.0")
	for n := 1; n <= l.size; n++ {
		old := l.on(n, storePID)
		l.on(n, "tag=v0.5.0\n"+l.blocks(kubeadmPage, "Back to an older Pebbledash")[0])
		l.requirePatched(n, "v0.5.0")
		l.on(n, until("[[ ! -e /proc/"+old+" ]] && curl -sfm 2 127.0.0.1:2381/statusz && curl -sfm 2 127.0.0.1:2381/readyz"))
	}
}

func (l *lab) revert() {
	l.setImageTag("")
	l.on(1, until("kubectl -n kube-system exec etcd-n1 -- etcdctl version"))
	l.on(1, "kubectl -n kube-system exec etcd-n1 -- etcdutl version")
	back := l.blocks(kubeadmPage, "Back to etcd")
	l.on(1, back[0])
	l.onAll(back[1])
	l.awaitStore("etcd")
}

// TestKubeadm converts a cluster that has begun with etcd, upgrades it, and takes it back.
func TestKubeadm(t *testing.T) {
	for _, size := range []int{1, 3} {
		t.Run(fmt.Sprint(size), func(t *testing.T) {
			l := newLab(t, size)
			l.initCluster("")
			l.awaitStore("etcd")
			run := l.underLoad()
			if size == 1 {
				run("convert without preparation", l.convert)
			} else {
				l.prepared(func() { run("convert", l.convert) })
			}
			run("upgrade", l.upgrade)
			l.prepared(func() { run("back to the older image", l.downgrade) })
			l.prepared(func() { run("back to etcd", l.revert) })
		})
	}
}

// TestShort has the main steps of the other tests, on one node.
func TestShort(t *testing.T) {
	l := newLab(t, 1)
	l.initCluster("")
	l.awaitStore("etcd")
	run := l.underLoad()
	l.prepared(func() { run("convert", l.convert) })
	r := l.prepareChart()
	r.install(chart, 1)
	r.resize(3)
	r.load.stop()
	l.prepared(func() { run("back to etcd", l.revert) })
}
