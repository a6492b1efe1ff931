package nodes

import (
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/pebbledash/pebbledash/pkg/testing/certs"
)

const (
	chart       = "manifests/helm/pebbledash"
	chartPage   = chart + "/README.md"
	chartValues = " --set tls.source=secrets,tls.secrets.server=server,tls.secrets.peer=peer" +
		" --set scheduling.antiAffinity=preferred,resources.requests.cpu=10m,resources.requests.memory=100Mi"
)

// A release is the installed chart, with a load.
type release struct {
	*lab
	members int
	client  *clientv3.Client
	load    *load
}

// prepareChart makes the namespace and the certificates of a release.
func (l *lab) prepareChart() *release {
	l.must(l.script("addons"))
	l.on(1, "kubectl create namespace pebbledash; kubectl config set-context --current --namespace=pebbledash")
	var hosts, endpoints []string
	for i := range 5 {
		hosts = append(hosts, fmt.Sprintf("pebbledash-%d.pebbledash.pebbledash.svc", i))
		endpoints = append(endpoints, "https://"+hosts[i]+":2379")
	}
	r := &release{lab: l}
	for _, name := range []string{"server", "peer"} {
		require.NoError(l.t, os.Mkdir(l.path(1, "/root/"+name), 0o700))
		authority, err := certs.New(l.path(1, "/root/"+name), name)
		require.NoError(l.t, err)
		require.NoError(l.t, authority.Issue("tls", "root", hosts...))
		l.on(1, "kubectl create secret generic "+name+" --from-file=/root/"+name)
		if name == "server" {
			config, err := authority.Client("load")
			require.NoError(l.t, err)
			r.client = l.connect(config, endpoints...)
		}
	}
	return r
}

func (r *release) install(folder string, members int) {
	r.step("helm install %s with %d", folder, members)
	r.on(1, fmt.Sprint("helm install pebbledash ", folder, chartValues, " --set members=", members))
	r.awaitVoters(members)
	r.load = r.loadStore(r.client)
}

// installOnTooFewNodes requires that Helm says why three members do not start on one node.
func (r *release) installOnTooFewNodes() {
	r.step("helm install on too few nodes")
	out := r.on(1, "! helm install pebbledash "+chart+chartValues+" --set scheduling.antiAffinity=required --timeout=45s 2>&1")
	require.Contains(r.t, out, "scheduling.antiAffinity=preferred")
	r.on(1, "helm uninstall pebbledash --wait; kubectl delete jobs,pvc --all")
}

// awaitVoters waits for that many ready pods, and requires that they are the cluster's voters.
func (r *release) awaitVoters(members int) {
	r.members = members
	r.on(1, until(fmt.Sprintf(`[[ $(kubectl get pods -l app.kubernetes.io/component=member -o jsonpath='{.items[*].status.containerStatuses[0].ready}') == '%s' ]]`,
		strings.TrimSpace(strings.Repeat("true ", members)))))
	list, err := r.client.MemberList(r.t.Context())
	require.NoError(r.t, err)
	require.Len(r.t, list.Members, members)
	for _, m := range list.Members {
		require.False(r.t, m.IsLearner, m.Name)
	}
}

// containers returns the IDs of the containers of the pods with the given ordinals.
func (r *release) containers(first, last int) string {
	return r.on(1, fmt.Sprintf("kubectl get pods pebbledash-{%d..%d} -o jsonpath='{..containerStatuses[0].containerID}'", first, last))
}

func (r *release) tryResize(members int) (string, error) {
	return r.try(1, fmt.Sprintf("members=%d\n%s", members, r.blocks(chartPage, "Grow and shrink")[0]))
}

func (r *release) resize(members int) {
	r.step("from %d members to %d", r.members, members)
	last := min(r.members, members) - 1
	before := r.containers(0, last)
	r.must(r.tryResize(members))
	r.awaitVoters(members)
	r.load.check()
	require.Equal(r.t, before, r.containers(0, last), "a pod has restarted")
}

// lose deletes the volumes of pods, all at once.
func (r *release) lose(ordinals string) {
	r.step("lose the volumes %s", ordinals)
	r.on(1, "for i in "+ordinals+"; do pod=pebbledash-$i; {\n"+r.blocks(replacePage, "Chart")[0]+"} & done; wait")
}

func (r *release) awaitLog(ordinal int, text string) {
	r.on(1, until(fmt.Sprintf("kubectl logs pebbledash-%d | grep '%s'", ordinal, text)))
}

func (r *release) loseOne() {
	before := r.containers(1, 2)
	r.lose("0")
	r.awaitLog(0, "this member is repaired")
	r.awaitVoters(3)
	r.load.check()
	require.Equal(r.t, before, r.containers(1, 2), "a voter has restarted")
}

func (r *release) loseTwo() {
	force := "pod=pebbledash-2\n" + r.blocks(quorumPage, "Chart")[0]
	// A recovery may lose the last writes. The refused command also proves that the survivor has all earlier ones.
	r.load.stop()
	_, err := r.try(1, force)
	require.ErrorContains(r.t, err, "this member has a quorum")
	r.lose("0 1")
	r.awaitLog(0, "too few members have usable data")
	r.on(1, force)
	r.awaitVoters(3)
	r.load.requireStored(r.load.acked)
	r.load = r.loadStore(r.client)

	r.step("restart the survivor, which must keep the new members")
	r.on(1, "kubectl delete pod pebbledash-2")
	r.awaitVoters(3)
	r.load.check()
}

func (r *release) loseAll() {
	r.load.stop()
	r.load.requireStored(r.load.acked)
	stream, err := r.client.SnapshotWithVersion(r.t.Context())
	require.NoError(r.t, err)
	snapshot, err := io.ReadAll(stream.Snapshot)
	require.NoError(r.t, err)
	require.NoError(r.t, os.WriteFile(r.path(1, "/var/backups/snapshot.db"), snapshot, 0o644))
	r.lose("0 1 2")
	for i := range 3 {
		r.awaitLog(i, "no other member answers")
	}
	r.step("restore")
	for _, commands := range r.blocks(restorePage, "Chart") {
		r.on(1, commands)
		r.awaitVoters(3)
		r.load.requireStored(r.load.acked)
	}
	r.useEtcdctl()
	r.load = r.loadStore(r.client)
}

// useEtcdctl runs the procedures that need etcdctl.
func (r *release) useEtcdctl() {
	ask := r.blocks(emergencyPage, "Chart")
	shell := "secret=server\n" + ask[0]
	require.Contains(r.t, r.on(1, shell+ask[1]), "IS LEADER")
	r.on(1, shell+"etcdctl put /registry/events/a b\n"+r.blocks(emergencyPage, "The store is full")[0])
}

// newPebbledashLab returns nodes whose own store has been Pebbledash from the start.
func newPebbledashLab(t *testing.T, size int) *lab {
	t.Helper()
	l := newLab(t, size)
	l.onAll(l.blocks(kubeadmPage, "The startup probe")[0])
	l.initCluster(l.blocks(kubeadmPage, "Instead of kubeadm's etcd")[0])
	l.requirePatched(1, "v0.5.0")
	return l
}

func TestChart(t *testing.T) {
	r := newPebbledashLab(t, 1).prepareChart()
	r.installOnTooFewNodes()
	r.install(chart, 1)
	r.resize(3)
	r.resize(5)
	r.resize(3)
	_, err := r.tryResize(5)
	require.ErrorContains(t, err, "left from a removed member")
	r.loseOne()
	r.loseTwo()
	r.loseAll()
}

// Each new volume is another folder of the node's disk, at the same mount point.
func TestChartReplacesAllVolumes(t *testing.T) {
	r := newPebbledashLab(t, 1).prepareChart()
	r.install(chart, 3)
	for ordinal := range 3 {
		r.lose(fmt.Sprint(ordinal))
		r.awaitLog(ordinal, "this member is repaired")
		r.awaitVoters(3)
		r.load.check()
	}
}

// TestChartGuards upgrades the chart of the previous release, and then tries the steps that could lose the quorum or the data.
func TestChartGuards(t *testing.T) {
	r := newPebbledashLab(t, 1).prepareChart()
	releases, err := os.ReadFile(filepath.Join(checkout, "benchmarks/peers/releases.txt"))
	require.NoError(t, err)
	commits := strings.Fields(string(releases))
	previous := commits[len(commits)-1]
	archive := exec.CommandContext(t.Context(), "git", "-C", checkout, "archive", "-o", r.path(1, "/root/released.tar"), previous, "manifests")
	require.NoError(t, archive.Run())
	r.on(1, "tar -C /root -xf /root/released.tar")
	r.install("/root/"+chart, 1)
	r.must(r.tryResize(1))
	r.load.check()
	r.resize(3)

	r.step("shrink to a member that hangs")
	pid := r.on(1, "pgrep -f '^pebbledash --name=pebbledash-1 '")
	r.on(1, "kill -STOP "+pid)
	_, err = r.tryResize(2)
	require.Error(t, err)
	r.on(1, "kill -CONT "+pid+" || true") // The kubelet may have killed it.
	require.Contains(t, r.on(1, "kubectl logs job/pebbledash-shrink"), "pebbledash-1 would stay, but does not serve")
	r.awaitVoters(3)

	r.step("roll back to one member")
	r.on(1, "helm rollback pebbledash 2 --wait")
	r.awaitVoters(1)
	r.load.check()
	r.load.stop()

	r.on(1, "helm uninstall pebbledash --wait; kubectl delete pvc --all")
	r.install(chart, 1)
	r.load.stop()
	r.lose("0")
	r.awaitLog(0, "contains no member data")
	r.step("roll back while the cluster is down")
	r.on(1, "helm rollback pebbledash 1")
}
