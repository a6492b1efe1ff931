//go:build linux

package kube

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

const (
	envMerge    = "PEBBLEDASH_KUBE_MERGE"
	migratePage = "../../../../docs/operations/migrate.md"
	nodeLeases  = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases"
	kwokNodes   = 5
	// renewalsPastGrace is a number of a node's renewals that takes longer than the controller manager waits for one.
	renewalsPastGrace = 7
)

// kwokStages makes a node ready, and never reports its status again. So only its lease keeps it ready.
const kwokStages = `
apiVersion: kwok.x-k8s.io/v1alpha1
kind: Stage
metadata: {name: node-ready}
spec:
  resourceRef: {apiGroup: v1, kind: Node}
  selector:
    matchExpressions:
    - jq: {key: '.status.conditions.[] | select(.type == "Ready") | .status', operator: DoesNotExist}
  steps:
  - patch:
      subresource: status
      root: status
      type: strategic
      template: |
        conditions:
        - {type: Ready, status: "True", lastHeartbeatTime: {{ Quote Now }}, lastTransitionTime: {{ Quote Now }}}
`

// movingIn is a control plane that begins on etcd.
type movingIn struct {
	*move
	// program is Pebbledash.
	program string
	// holders describes the leases at the start.
	holders string
}

// TestMovingIn runs the commands of docs/operations/migrate.md for single resources and for split etcds, with TLS. No node may turn
// NotReady, and no lease may change its holder.
func TestMovingIn(t *testing.T) {
	if os.Getenv(envRun) != "1" || os.Getenv(envMerge) == "" {
		t.Skip("waits for the nodes' grace period: use `make kube-merge`")
	}
	t.Run("events, then leases", func(t *testing.T) {
		m := startMovingIn(t)
		ours := m.serve(t, m.program, 1, "--etcd-prefix="+m.prefix())
		m.createEvent(t, "old")
		m.followPage(t, "Single resources", ours, "resources=events")
		m.createEvent(t, "between")
		flag := m.followPage(t, "Single resources", ours, "resources=leases")
		require.Equal(t, fmt.Sprintf("--etcd-servers-overrides=/events#%s,coordination.k8s.io/leases#%[1]s", ours.url), flag)
		require.Equal(t, "event/between\nevent/old\n", m.kubectl(t, "get", "events", "-n", nsStorm, "-o", "name"))
		m.checkUnharmed(t)
	})
	t.Run("two etcds", func(t *testing.T) {
		m := startMovingIn(t)
		m.createEvent(t, "left-behind")
		events := m.serve(t, m.bin.store, 1)
		m.apiserver.kill(t)
		m.startAPIServer(t, "--etcd-servers-overrides=/events#"+events.url)
		m.createEvent(t, "overridden")
		m.followPage(t, "Split etcds", m.serve(t, m.program, 2, "--etcd-prefix="+m.prefix()), "overrides=/events#"+events.url)
		events.kill(t)
		m.store[0].process.kill(t)
		require.Equal(t, "event/overridden\n", m.kubectl(t, "get", "events", "-n", nsStorm, "-o", "name"))
		m.checkUnharmed(t)
	})
}

func startMovingIn(t *testing.T) *movingIn {
	t.Helper()
	b, err := decodeBinaries(os.Getenv(envChildBinaries))
	require.NoError(t, err)
	m := &movingIn{program: b.store}
	b.store = server.Peer(t, "etcd").Path
	b.hollowNode = ""
	r := &report{}
	t.Cleanup(func() { t.Logf("\n%s", r) })
	m.move = &move{cluster: startCluster(t, layout{members: 1, beginsWithEtcd: true, outlastsPause: true, eventTTL: time.Hour}, workFolder(t), b, r)}
	m.kubectl(t, "create", "namespace", nsStorm)
	// Put etcd so far ahead that the new store's own writes do not catch up.
	etcd := m.storeClient(t)
	for range 2000 {
		_, err := etcd.Put(t.Context(), "ballast", "")
		require.NoError(t, err)
	}
	stages := filepath.Join(m.dir, "kwok.yaml")
	require.NoError(t, os.WriteFile(stages, []byte(kwokStages), 0o600))
	m.otherProcesses = append(m.otherProcesses, startProcess(t, m.dir, "kwok", server.Peer(t, "kwok").Path,
		"--kubeconfig="+m.kubeconfig, "--config="+stages, "--manage-all-nodes", "--node-lease-duration-seconds=40", "--cidr=100.64.0.0/10"))
	for i := range kwokNodes {
		_, err := m.api.create(t.Context(), "/api/v1/nodes", object{APIVersion: "v1", Kind: "Node", Metadata: metadata{Name: fmt.Sprint("node-", i)}})
		require.NoError(t, err)
	}
	m.kubectl(t, "wait", "--for=condition=Ready", "nodes", "--all", "--timeout=90s")
	require.Empty(t, m.awaitLeaders(t))
	m.holders = m.leaseHolders(t)
	require.Len(t, strings.Fields(m.holders), kwokNodes+2)
	return m
}

// leaseHolders describes the leases of the nodes and of the two elections, without what a renewal changes.
func (m *movingIn) leaseHolders(t *testing.T) string {
	t.Helper()
	return m.kubectl(t, "get", "leases", "-A", "-l", "!apiserver.kubernetes.io/identity", "-o",
		`jsonpath={range .items[*]}{.metadata.name},{.metadata.uid},{.spec.holderIdentity},{.spec.leaseTransitions} {end}`)
}

func (m *movingIn) createEvent(t *testing.T, name string) {
	t.Helper()
	e := stormEvent(0)
	e.Metadata.Name = name
	_, err := m.api.create(t.Context(), stormPath("events"), e)
	require.NoError(t, err)
}

// startAPIServer starts kube-apiserver with one more flag, which may replace --etcd-servers.
func (m *movingIn) startAPIServer(t *testing.T, flag string) {
	t.Helper()
	name, _, _ := strings.Cut(flag, "=")
	args := slices.DeleteFunc(m.apiserverArgs(), func(arg string) bool { return strings.HasPrefix(arg, name+"=") })
	m.apiserver = startProcess(m.t, m.dir, "kube-apiserver", m.bin.apiserver, append(args, flag)...)
	m.waitReady(t, stepTimeout)
}

// followPage runs the two blocks of a section of the manual, and restarts kube-apiserver with the flag that they print. It returns
// that flag. variable is the assignment that the section asks for.
func (m *movingIn) followPage(t *testing.T, section string, to *movedStore, variable string) string {
	t.Helper()
	page, err := os.ReadFile(migratePage)
	require.NoError(t, err)
	_, text, _ := strings.Cut(string(page), "\n## "+section+"\n")
	text, _, _ = strings.Cut(text, "\n## ")
	blocks := regexp.MustCompile("(?s)```(?:ba)?sh\n(.*?)```").FindAllStringSubmatch(text, -1)
	require.Len(t, blocks, 2)
	certs := strings.Join(m.memberFlags(0)[1:], " ")
	variables := strings.NewReplacer("--cacert=", "ETCDCTL_CACERT=", "--cert=", "ETCDCTL_CERT=", "--key=", "ETCDCTL_KEY=").Replace(certs)
	programs := t.TempDir()
	require.NoError(t, os.Symlink(m.program, filepath.Join(programs, "pebbledash")))
	setup := fmt.Sprintf("set -eu; PATH='%s':$PATH; from='--from=%s %s --etcd-prefix=%s'; export ETCDCTL_ENDPOINTS=%s %s; %s\n",
		programs, m.endpoints(clientPort)[0], strings.ReplaceAll(certs, "--", "--from-"), m.prefix(), to.url, variables, variable)
	name, _, _ := strings.Cut(variable, "=/")
	const readLog = "until grep -qs 'in step at revision' ${resources:-merge}.log; do sleep 1; done; "
	copying := startProcess(t, m.dir, "migrate-"+name, "bash", "-c", "trap 'kill $!; exit 1' TERM; "+setup+blocks[0][1]+readLog+"echo copied; wait $!")
	copying.exitExpected.Store(true)
	defer copying.stop(t, stepTimeout) // SIGKILL would leave the command in the background running.
	copying.waitLog(t, 0, "copied", stepTimeout)
	m.check(t)

	before, err := m.api.get(t.Context(), nodeLeases)
	require.NoError(t, err)
	var flag string
	m.timed(name+": without kube-apiserver", func() {
		m.apiserver.kill(t)
		var out []byte
		m.timed(name+": finish", func() {
			finish := startProcess(t, m.dir, "finish-"+name, "bash", "-c", setup+blocks[1][1])
			<-finish.Exited
			out, err = os.ReadFile(finish.log)
			require.NoError(t, err)
			require.True(t, finish.Cmd.ProcessState.Success(), "%s", out)
		})
		t.Logf("%s", out)
		flag = strings.ReplaceAll(regexp.MustCompile(`--etcd-servers\S*=\S+`).FindString(string(out)), "'", "")
		m.startAPIServer(t, flag)
	})
	<-copying.Exited
	require.True(t, copying.Cmd.ProcessState.Success(), "finish must end the first command")
	require.Empty(t, m.awaitLeaders(t))
	m.checkWatchResumes(t, before.Metadata.ResourceVersion)
	return flag
}

// checkWatchResumes resumes a watch of the nodes' leases, as a controller does. It must get a renewal, or be told to list again. Real
// controllers do not always show a failure, because an error during kube-apiserver's start also makes them list again.
func (m *movingIn) checkWatchResumes(t *testing.T, resourceVersion string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), stepTimeout)
	defer cancel()
	w, err := m.api.watch(ctx, nodeLeases, "resourceVersion", resourceVersion)
	require.NoError(t, err)
	defer w.close()
	e, err := w.next()
	require.NoError(t, err, "the watch waits for a revision that the store has not reached")
	require.True(t, e.Type == "MODIFIED" || e.Object.Code == http.StatusGone, "%s", e)
}

// checkUnharmed waits for longer than the controller manager waits for a node, and then checks the nodes and the leases.
func (m *movingIn) checkUnharmed(t *testing.T) {
	t.Helper()
	versions := map[string]bool{}
	poll(t, 3*stepTimeout, "the renewals of a node's lease", func(ctx context.Context) bool {
		if lease, err := m.api.get(ctx, nodeLeases+"/node-0"); err == nil {
			versions[lease.Metadata.ResourceVersion] = true
		}
		pauseFor(ctx, time.Second)
		return len(versions) > renewalsPastGrace
	})
	m.check(t)
	// Nothing would make a node ready again.
	require.Equal(t, strings.Repeat("True ", kwokNodes),
		m.kubectl(t, "get", "nodes", "-o", `jsonpath={range .items[*]}{.status.conditions[?(@.type=="Ready")].status} {end}`))
	require.Equal(t, m.holders, m.leaseHolders(t))
}
