package layouts

import (
	"net/http"
	"net/http/httptest"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

const (
	pki = "/etc/kubernetes/pki/etcd/"
	tls = "/etc/pebbledash/tls/"
	// list needs a member or a mirror, and its certificates.
	list = "quota list"
	// foreign is an address at which no test listens.
	foreign = "https://127.0.0.99:2379"
)

// flagsOf returns the flags in the manifest of a pod.
func flagsOf(manifest string) (flags []string) {
	for _, match := range regexp.MustCompile(`(?m)^ +- (--.*)$`).FindAllStringSubmatch(manifest, -1) {
		flags = append(flags, match[1])
	}
	return flags
}

// installKubeadm writes the files of a control-plane node, and returns etcd's flags.
func (m *machine) installKubeadm() []string {
	m.issue(pki+"server", root, "127.0.0.1", "127.0.0.11")
	m.issue(pki+"peer", root, "127.0.0.1", "127.0.0.11")
	m.issue(pki+"healthcheck-client", root)
	pod := m.manifest("kubeadm/etcd.yaml")
	m.write("/etc/kubernetes/manifests/etcd.yaml", pod)
	require.NoError(m.t, os.Chmod("/etc/kubernetes/manifests/etcd.yaml", 0o600))
	return flagsOf(pod)
}

// installPackage writes the files of variables that every package has.
func (m *machine) installPackage() {
	for name, source := range map[string]string{"pebbledash.env": "packages/files/pebbledash.env", "mirror.env": "mirror/mirror.env"} {
		m.write("/etc/pebbledash/"+name, m.manifest(source))
		require.NoError(m.t, os.Chmod("/etc/pebbledash/"+name, 0o600))
	}
}

// startUnit starts a member as systemd does. Of two assignments, the last one counts there too.
func (m *machine) startUnit(file, dataDir string) (stop func()) {
	m.makeDataDir(dataDir, serviceUser)
	variables := regexp.MustCompile(`(?m)^ETCD_.*$`).FindAllString(m.read("/etc/pebbledash/"+file), -1)
	return m.start(m.command(serviceUser, append(variables, program)...))
}

// startAlone starts a member of manifests/systemd as a cluster of its own.
func (m *machine) startAlone(n string) (stop func()) {
	m.write("/etc/pebbledash/m"+n+".env", m.manifest("systemd/m"+n+".env")+
		"ETCD_INITIAL_CLUSTER=m"+n+"=https://127.0.0.1"+n+":2380\n")
	return m.startUnit("m"+n+".env", "/var/lib/pebbledash/m"+n)
}

func TestKubeadm(t *testing.T) {
	m := newMachine(t)
	m.installPackage()
	flags := m.installKubeadm()
	stop := m.start(inContainer(m.command(root, append([]string{program}, flags...)...)))
	require.Equal(t, "note: using member node-1 (/etc/kubernetes/manifests/etcd.yaml): --endpoints=https://127.0.0.11:2379 "+
		"--cacert="+pki+"ca.crt --cert="+pki+"healthcheck-client.crt --key="+pki+"healthcheck-client.key\n", m.await(list))
	for _, line := range []string{"history changes -A", "migrate status", list + " --endpoints=127.0.0.1:2379", "migrate status --to=https://127.0.0.1:2379"} {
		require.Contains(t, m.run(root, line), "healthcheck-client.key", line)
	}
	require.Contains(t, m.fail(root, "console"), "has no console; start it with --console")

	// A user cannot read the manifest, and needs a certificate of their own.
	require.Regexp(t, "etcd.yaml: permission denied; run as root", m.fail(stranger, list))
	m.issue("/etc/home/alice", stranger)
	const alice = " --cert=/etc/home/alice.crt --key=/etc/home/alice.key"
	require.Contains(t, m.run(stranger, list+" --cacert=/etc/home/ca.crt"+alice), "only root can read")
	require.Contains(t, m.run(root, list+alice), "--cacert="+pki+"ca.crt"+alice)
	require.Contains(t, m.run(root, "ETCDCTL_CERT=/etc/home/alice.crt ETCDCTL_KEY=/etc/home/alice.key "+list), alice)

	// The key stays away from other endpoints.
	for _, line := range []string{
		list + " --endpoints=" + foreign, "ETCDCTL_ENDPOINTS=" + foreign + " " + list, list + " --endpoints=https://127.0.0.1:2379," + foreign,
		list + " --endpoints=https://127.0.0.1:2999", "console " + foreign, "migrate status --to=" + foreign,
	} {
		require.NotContains(t, m.fail(root, line), "note: using", line)
	}

	stop()
	require.Contains(t, m.fail(root, list), "etcd.yaml, not running")
	m.write("/etc/kubernetes/manifests/etcd.yaml", "kind: [")
	require.Contains(t, m.fail(root, list), "cannot read the settings of this machine's member in /etc/kubernetes/manifests/etcd.yaml")
}

func TestMirrorOnKubeadm(t *testing.T) {
	if testing.Short() {
		t.Skip("needs an etcd, which may have to be built")
	}
	etcd := server.Peer(t, "etcd").Path
	m := newMachine(t)
	m.installPackage()
	stopEtcd := m.start(inContainer(m.command(root, append([]string{etcd}, m.installKubeadm()...)...)))
	// As in the README.
	stop := m.start(m.command(root, program, "mirror", "--data-dir=/var/lib/pebbledash-mirror"))
	require.Regexp(t, `using the mirror \(process \d+\): --endpoints=https://127.0.0.1:2479 .*healthcheck-client.key`, m.await("mirror compare"))
	require.Contains(t, m.run(root, "history changes -A"), ":2479")
	checked, _ := m.try(root, "check")
	require.Contains(t, checked, "note: checking etcd's member node-1")
	// This kube-apiserver lacks the operators' API.
	kube := httptest.NewServer(http.NotFoundHandler())
	defer kube.Close()
	m.write("/etc/kubernetes/admin.conf", "{clusters: [{name: c, cluster: {server: '"+kube.URL+"'}}], contexts: [{name: c, context: {cluster: c}}], current-context: c}")
	applied, _ := m.try(root, "history apply -n shop --at=1 --dry-run")
	require.Regexp(t, `(?s)using the kubeconfig /etc/kubernetes/admin.conf.*using the mirror`, applied)
	applied, _ = m.try(root, "history apply -n shop --at=1 --dry-run --kubeconfig=/etc/kubernetes/admin.conf")
	require.Contains(t, applied, "using the mirror")
	stop()

	pod := m.manifest("kubeadm/mirror.yaml")
	m.write("/etc/kubernetes/manifests/pebbledash-mirror.yaml", pod)
	m.start(inContainer(m.command(root, append([]string{program, "mirror"}, flagsOf(pod)...)...)))
	require.Contains(t, m.await("mirror compare"), "pebbledash-mirror.yaml): --endpoints=https://127.0.0.11:2479")
	stopEtcd()
	require.NoError(t, os.RemoveAll("/var/lib/etcd"))
	require.Contains(t, m.run(root, "history changes -A"), "using the mirror")
}

func TestSystemd(t *testing.T) {
	m := newMachine(t)
	m.installPackage()
	addresses := []string{"127.0.0.1", "127.0.0.11", "127.0.0.12"}
	m.issue(tls+"server", serviceUser, addresses...)
	m.issue(tls+"peer", serviceUser, addresses...)
	m.issue(tls+"client", serviceUser)
	m.write(tls+"peer-ca.crt", m.read(tls+"ca.crt"))
	m.write("/etc/pebbledash/backup.env", m.manifest("backup/backup.env"))
	m.write("/etc/pebbledash/m3.env", m.manifest("systemd/m3.env"))
	m.startAlone("1")
	require.Equal(t, "note: using member m1 (/etc/pebbledash/m1.env): --endpoints=https://127.0.0.11:2379 "+
		"--cacert="+tls+"ca.crt --cert="+tls+"client.crt --key="+tls+"client.key\n", m.await(list))
	require.Contains(t, m.run(serviceUser, list), "using member m1")

	stop := m.startAlone("2")
	require.Contains(t, m.await(list+" --endpoints=https://127.0.0.12:2379"), "using member m2")
	require.Regexp(t, "several members: member m1 .* at https://127.0.0.11:2379; member m2 .* at https://127.0.0.12:2379; set --endpoints", m.fail(root, list))

	// The variables describe the new cluster of a migration, unless they name the old one.
	const variables = "ETCDCTL_ENDPOINTS=https://127.0.0.12:2379 ETCDCTL_CACERT=" + tls + "ca.crt ETCDCTL_CERT=" + tls + "peer.crt ETCDCTL_KEY=" + tls + "peer.key "
	require.Equal(t, "note: the new cluster is at $ETCDCTL_ENDPOINTS\n", m.run(root, variables+"migrate status"))
	require.Contains(t, m.fail(root, "migrate status --to=a:1 --endpoints=b:1"), "mean the same")
	require.Regexp(t, "(?s)apply to the old cluster.*several members", m.fail(root, variables+"migrate --from=127.0.0.12:2379"))
	require.Regexp(t, "(?s)using member m1.*several members", m.fail(root, "migrate --from=127.0.0.11:2379"))
	require.NotContains(t, m.fail(root, "migrate --from=127.0.0.11:2379 --from-overrides=/events#"+foreign), "note: using")

	// A stopped member counts only if it is enabled.
	stop()
	require.Contains(t, m.run(root, list), "using member m1")
	const link = "/etc/systemd/system/multi-user.target.wants/pebbledash@m2.service"
	m.write(link, "")
	require.Contains(t, m.fail(root, list), "m2.env, not running")
	require.NoError(t, os.Remove(link))

	m.write("/etc/systemd/system/pebbledash@m1.service.d/own.conf", "[Service]\nEnvironment=ETCD_NAME=other\n")
	require.Contains(t, m.run(root, list), "own.conf may change these settings")

	// No other user decides where root connects.
	for _, path := range []string{"/etc/pebbledash/m1.env", "/etc/pebbledash"} {
		require.NoError(t, os.Chown(path, stranger, 0))
		require.Contains(t, m.fail(root, list), path+" belongs to the user 902")
		require.NoError(t, os.Chown(path, root, 0))
	}
	require.NoError(t, os.Chmod("/etc/pebbledash/m1.env", 0o666))
	require.Contains(t, m.fail(root, list), "other users can write to /etc/pebbledash/m1.env")
	m.run(root, variables+list+" --endpoints=https://127.0.0.11:2379")
}

func TestPackageWithDefaults(t *testing.T) {
	m := newMachine(t)
	m.installPackage()
	require.NotContains(t, m.fail(root, list), "note: using", "the package's files alone are no member")

	// The member of another user is not the machine's.
	m.makeDataDir("/var/lib/pebbledash-other", stranger)
	m.start(m.command(stranger, program, "--name=other", "--data-dir=/var/lib/pebbledash-other", "--listen-peer-urls=http://127.0.0.9:2380",
		"--listen-client-urls=http://127.0.0.9:2379", "--advertise-client-urls=http://127.0.0.9:2379"))
	m.await(list + " --endpoints=http://127.0.0.9:2379")
	require.NotContains(t, m.fail(root, list), "127.0.0.9")
	require.Contains(t, m.run(stranger, list), "using member other")

	m.write("/etc/pebbledash/pebbledash.env", m.read("/etc/pebbledash/pebbledash.env")+"ETCD_LISTEN_PEER_URLS=http://127.0.0.1:2380\n")
	m.startUnit("pebbledash.env", "/var/lib/pebbledash/data")
	require.Equal(t, "note: using member default (/etc/pebbledash/pebbledash.env): --endpoints=http://127.0.0.1:2379\n", m.await(list))
	require.Contains(t, m.run(stranger+1, list), "only root can read /etc/pebbledash/pebbledash.env")
}

// startInstalled starts a member that commands find, and that leaves the default endpoint free.
func (m *machine) startInstalled() (stop func()) {
	stop = m.start(m.command(root, program, "--data-dir=/var/lib/pebbledash", "--listen-peer-urls=http://127.0.0.9:2380",
		"--listen-client-urls=http://127.0.0.9:2379", "--advertise-client-urls=http://127.0.0.9:2379"))
	m.await(list)
	return stop
}

func TestOtherServerAtDefaultEndpoint(t *testing.T) {
	m := newMachine(t)
	stop := m.startInstalled()
	m.start(m.command(root, program, "--data-dir=/var/lib/by-hand", "--listen-peer-urls=http://127.0.0.1:2380",
		"--listen-client-urls=http://127.0.0.1:2379", "--advertise-client-urls=http://127.0.0.1:2379"))
	m.await(list + " --endpoints=127.0.0.1:2379")
	const note = "note: using the server at 127.0.0.1:2379; for "
	require.Contains(t, m.run(root, "quota set /registry 77Mi"), note+"member")
	require.Contains(t, m.run(root, "status --wait"), note+"member")
	// Each server can unset only a quota that it has.
	require.Contains(t, m.fail(root, "quota unset /registry --endpoints=127.0.0.9:2379"), "no quota is stored")
	m.run(root, "quota unset /registry --endpoints=127.0.0.1:2379")

	stop()
	m.start(m.command(root, program, "mirror", "--from=http://127.0.0.1:2379", "--data-dir=/var/lib/pebbledash-mirror"))
	m.await("mirror compare")
	require.Contains(t, m.run(root, "quota set /registry 77Mi"), note+"the mirror")
	require.Contains(t, m.run(root, "history changes -A"), "using the mirror")
}

// The user has not named the member, so nothing but kube-system shows that it holds the kubeconfig's cluster.
func TestApplyFromUncheckedMember(t *testing.T) {
	m := newMachine(t)
	m.startInstalled()
	kube := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if strings.HasSuffix(r.URL.Path, "/kube-system") {
			w.WriteHeader(http.StatusForbidden)
		} else {
			w.WriteHeader(http.StatusNotFound)
		}
	}))
	defer kube.Close()
	m.write("/etc/staging", "{clusters: [{name: c, cluster: {server: '"+kube.URL+"'}}], contexts: [{name: c, context: {cluster: c}}], current-context: c}")
	const apply = "history apply -A --at=1 --dry-run --kubeconfig=/etc/staging"
	require.Contains(t, m.fail(root, apply), "if it does, add --skip-cluster-check")
	for _, flag := range []string{" --skip-cluster-check", " --endpoints=127.0.0.9:2379"} {
		applied, _ := m.try(root, apply+flag)
		require.Contains(t, applied, "warning: cannot check", flag)
	}
}

// The chart renders the same pods as manifests/statefulset. See TestChartEqualsStatefulSet.
func TestPodOfChart(t *testing.T) {
	m := newMachine(t)
	pod := m.manifest("statefulset/pebbledash.yaml")
	for _, name := range []string{"server", "peer", "client"} {
		require.Contains(t, pod, "mountPath: /etc/pebbledash/"+name+",")
		m.issue("/etc/pebbledash/"+name+"/tls", serviceUser, "pebbledash-client.pebbledash.svc")
	}
	m.makeDataDir("/var/lib/pebbledash", serviceUser)
	flags := flagsOf(strings.NewReplacer("$(POD_NAME)", "pebbledash-0", "$(NAMESPACE)", "pebbledash").Replace(pod))
	flags = append(flags, "--initial-advertise-peer-urls=https://127.0.0.1:2380", "--initial-cluster=pebbledash-0=https://127.0.0.1:2380",
		"--advertise-client-urls=https://127.0.0.1:2379", "--console", "--listen-operators-urls=https://0.0.0.0:2393")
	m.start(m.command(serviceUser, slices.Insert(flags, 0, program)...))
	m.await(list + " --endpoints=127.0.0.1:2379 --insecure-skip-tls-verify --cert=/etc/pebbledash/client/tls.crt --key=/etc/pebbledash/client/tls.key")
	require.Regexp(t, `^note: using member pebbledash-0 \(process \d+\): --endpoints=https://127.0.0.1:2379 --cacert=/etc/pebbledash/server/ca.crt `+
		`--cert=/etc/pebbledash/client/tls.crt --key=/etc/pebbledash/client/tls.key --tls-server-name=pebbledash-client.pebbledash.svc\n$`, m.run(serviceUser, list))
	// The command has reached the console when it finds its own port taken.
	require.Regexp(t, `(?s)--endpoints=https://127.0.0.1:2393.*error: --port`, m.fail(serviceUser, "console --port=2379"))
}
