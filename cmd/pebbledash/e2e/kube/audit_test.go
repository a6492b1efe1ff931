//go:build linux

package kube

import (
	"context"
	"encoding/json"
	"fmt"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/gateway/historyclient"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

const (
	auditManifests = "../../../../manifests/audit/"
	// auditPort is the operators' port of the first member.
	auditPort = 2383
	// auditSender is the common name with which kube-apiserver posts its events.
	auditSender = "kube-apiserver-etcd-client"
	// bodyMarker is a text that the test puts into request bodies. It must not appear in the audit log.
	bodyMarker = "confidential-text"
)

// auditCluster is a cluster of three members, with a kube-apiserver that posts its audit events to the first member.
type auditCluster struct {
	*cluster
	tokens map[string]string
}

// TestAudit lets three users change objects, and checks that the history attributes each change to the right user.
func TestAudit(t *testing.T) {
	if os.Getenv(envRun) != "1" || targetIsEtcd() {
		t.Skipf("runs kube-apiserver on Pebbledash: use `make kube`, or set %s=1", envRun)
	}
	b, err := decodeBinaries(os.Getenv(envChildBinaries))
	require.NoError(t, err)
	c := startAudited(t, b)
	defer c.stop(t)
	c.kubectl(t, "create", "namespace", nsShop)
	c.kubectl(t, "-n", nsShop, "create", "serviceaccount", "default")
	t.Run("deployment", c.testDeploymentAuthors)
	t.Run("two writers", c.testTwoWriters)
	t.Run("deletions", c.testDeletionAuthors)
	t.Run("outage", c.testWebhookOutage)
	t.Run("no bodies", c.testNoBodies)
}

func startAudited(t *testing.T, b binaries) *auditCluster {
	t.Helper()
	dir := t.TempDir()
	c := &auditCluster{&cluster{t: t, layout: layout{members: 3, hidesPrefix: true}, dir: dir, bin: b, creds: newCredentials(t, dir), report: &report{}}, map[string]string{}}
	t.Cleanup(func() { c.logUnknownWarnings(t) })
	admin := c.creds.addUser(t, "admin", "system:masters")
	for _, user := range []string{"alice", "bob", "carol"} {
		c.tokens[user] = c.creds.addUser(t, user, "dev")
	}
	c.creds.writeTokens(t)
	c.kubeconfig = c.creds.kubeconfig(t, "admin", apiURL, admin)
	c.api = newAPI(apiURL, admin, c.creds.ca)
	c.makeStore()
	for i, m := range c.store {
		m.args = append(m.args, "--listen-operators-urls=https://"+address(auditPort, i), "--console", "--audit-webhook-allowed-cn="+auditSender)
	}
	c.startStore(t, c.store...)

	flags := c.installWebhook(t, address(auditPort, 0))
	if testing.Short() {
		flags = append(flags, "--audit-webhook-initial-backoff=5s")
	}
	c.apiserver = startProcess(t, dir, "kube-apiserver", b.apiserver, append(c.apiserverArgs(), flags...)...)
	c.waitReady(t, 2*stepTimeout)
	c.kubectl(t, "create", "clusterrolebinding", "dev", "--clusterrole=cluster-admin", "--group=dev")
	poll(t, stepTimeout, "the users' rights", func(ctx context.Context) bool { return c.client("alice").Status(ctx, "/api/v1/pods") == http.StatusOK })
	return c
}

// installWebhook installs the files of manifests/audit for a member's operators' address. It returns kube-apiserver's flags.
func (c *cluster) installWebhook(t *testing.T, member string) []string {
	t.Helper()
	require.NoError(t, c.creds.files.Issue("audit", auditSender))
	local := strings.NewReplacer("/etc/kubernetes/audit", c.dir, "10.0.0.1:2383", member,
		"/etc/kubernetes/pki/etcd/ca", c.creds.path("ca"), "/etc/kubernetes/pki/apiserver-etcd-client", c.creds.path("audit"))
	read := func(name string) string {
		text, err := os.ReadFile(auditManifests + name)
		require.NoError(t, err)
		return local.Replace(string(text))
	}
	for _, name := range []string{"policy.yaml", "webhook.kubeconfig"} {
		require.NoError(t, os.WriteFile(filepath.Join(c.dir, name), []byte(read(name)), 0o600))
	}
	return regexp.MustCompile(`(?m)^--.*`).FindAllString(read("kube-apiserver.flags"), -1)
}

func (c *auditCluster) client(user string) *api { return newAPI(apiURL, c.tokens[user], c.creds.ca) }

// kubectlAs runs kubectl in the namespace nsShop, with the identity of the given user.
func (c *auditCluster) kubectlAs(t *testing.T, user string, args ...string) string {
	t.Helper()
	return c.kubectl(t, append([]string{"--token=" + c.tokens[user], "-n", nsShop}, args...)...)
}

// versionsAt runs "pebbledash history versions" against the member with the given index.
func (c *auditCluster) versionsAt(t *testing.T, member int, args ...string) string {
	t.Helper()
	out, err := c.runHistory(t, "", slices.Concat([]string{"versions", "-n", nsShop}, args, c.memberFlags(member))...)
	require.NoError(t, err)
	return out
}

// wantAuthors waits until a member reports the given authors for an object's versions. It returns the versions.
func (c *auditCluster) wantAuthors(t *testing.T, member int, object string, want ...string) (records []*historyclient.Record) {
	t.Helper()
	for began := now(); ; pauseFor(t.Context(), time.Second) {
		var got []string
		records = nil
		for line := range strings.Lines(c.versionsAt(t, member, object, "-w", "json")) {
			r := new(historyclient.Record)
			require.NoError(t, json.Unmarshal([]byte(line), r))
			records = append(records, r)
			// The entries of want omit the user's groups and address.
			got = append(got, strings.ReplaceAll(r.Byline(), " [dev] from 127.0.0.1", ""))
		}
		if slices.Equal(got, want) || now().Sub(began) > 2*stepTimeout {
			assert.Equal(t, want, got, c.versionsAt(t, member, object))
			return records
		}
	}
}

func (c *auditCluster) testDeploymentAuthors(t *testing.T) {
	c.kubectlAs(t, "carol", "create", "deployment", "web", "--image=web:1", "--replicas=2")
	c.kubectlAs(t, "alice", "scale", "deployment", "web", "--replicas=5")
	c.kubectlAs(t, "bob", "scale", "deployment", "web", "--replicas=6")
	c.kubectlAs(t, "alice", "scale", "deployment", "web", "--replicas=0")
	c.kubectlAs(t, "bob", "set", "image", "deployment/web", "web=web:2")
	c.kubectlAs(t, "alice", "set", "image", "deployment/web", "web=web:3", "--dry-run=server")
	c.kubectlAs(t, "alice", "delete", "deployment", "web", "--dry-run=server")
	c.kubectlAs(t, "carol", "delete", "deployment", "web")
	c.kubectl(t, "-n", nsShop, "create", "deployment", "web", "--image=web:1", "--as=bob", "--as-group=dev")
	var records []*historyclient.Record
	for member := range c.store {
		records = c.wantAuthors(t, member, "deployments/web", "carol with kubectl-create", "alice with kubectl(scale)", "bob with kubectl(scale)",
			"alice", "bob with kubectl-set", "carol", "admin as bob with kubectl-create")
	}
	require.False(t, t.Failed())
	deleter := records[5].Authors[0]
	require.Regexp(t, `^kubectl/v`, deleter.UserAgent)
	require.Len(t, deleter.AuditId, 36)
	table := c.versionsAt(t, 1, "deployments/web", "--wide")
	t.Log("\n" + table)
	api := operatorsPath + "namespaces/" + nsShop + "/objectversions?fieldSelector=resource=deployments"
	for _, text := range []string{
		table, c.page(t, api), c.page(t, "/console/versions?key="+c.prefix()+"/deployments/shop/web"), c.page(t, "/console/changed?of=shop"),
	} {
		for _, want := range []string{"carol", "dev", "127.0.0.1", "kubectl/v", deleter.AuditId} {
			require.Contains(t, text, want)
		}
	}
}

// page fetches a page from the operators' port of the last member.
func (c *auditCluster) page(t *testing.T, path string) string {
	t.Helper()
	body, err := server.Fetch(t.Context(), c.creds.clientTLS(t), "https://"+address(auditPort, len(c.store)-1)+path)
	require.NoError(t, err)
	return body
}

// testTwoWriters lets two users write in turn with the same client program. They write so fast that some writes share a
// timestamp.
func (c *auditCluster) testTwoWriters(t *testing.T) {
	const with = " with Go-http-client"
	c.kubectlAs(t, "carol", "create", "configmap", "turns", "--from-literal=turn=none")
	c.kubectlAs(t, "carol", "create", "secret", "generic", "turns")
	want := []string{"carol with kubectl-create"}
	users := []string{"alice", "bob"}
	clients := []*api{c.client(users[0]), c.client(users[1])}
	for i := range 10 {
		_, err := clients[i%2].patch(t.Context(), "/api/v1/namespaces/shop/configmaps/turns", fmt.Sprintf(`{"data":{"turn":"%s-%d"}}`, bodyMarker, i))
		require.NoError(t, err)
		want = append(want, users[i%2]+with)
	}
	records := c.wantAuthors(t, 1, "configmaps/turns", want...)
	require.Less(t, len(slices.CompactFunc(records[1:], func(a, b *historyclient.Record) bool { return a.Time.Equal(*b.Time) })), 10,
		"no two writes have the same timestamp")

	// Now write a Secret. The audit events of Secrets have no bodies, so the authors of its versions are less certain.
	for i, client := range clients {
		_, err := client.patch(t.Context(), "/api/v1/namespaces/shop/secrets/turns", fmt.Sprintf(`{"stringData":{"turn":"%s-%d"}}`, bodyMarker, i))
		require.NoError(t, err)
	}
	// The last version of the Secret may match both patch requests, so its author is shown as "alice or bob". On a
	// slow machine the requests are further apart in time, and the author is shown as "probably bob".
	secret := regexp.MustCompile(`(?s)probably carol .*\n.*probably alice [^\n]*\n[^\n]*(probably|or) bob `)
	waitFor(t, "the authors of the Secret", func() bool { return secret.MatchString(c.versionsAt(t, 2, "secrets/turns")) })
	t.Log("\n" + c.versionsAt(t, 2, "secrets/turns"))
}

func (c *auditCluster) testDeletionAuthors(t *testing.T) {
	const (
		pods = "/api/v1/namespaces/shop/pods/"
		maps = "/api/v1/namespaces/shop/configmaps/"
	)
	alice := c.client("alice")
	bob := c.client("bob")
	ctx := t.Context()
	must := func(o *object, err error) *object {
		require.NoError(t, err)
		return o
	}
	generated := must(alice.create(ctx, maps, `{"metadata":{"generateName":"g-","labels":{"a":"b"}}}`)).Metadata.Name
	must(alice.create(ctx, maps, `{"metadata":{"name":"held","finalizers":["example.com/f"]}}`))
	must(bob.do(ctx, http.MethodDelete, maps, queryValues([]string{"labelSelector", "a=b"}), "", nil))
	must(bob.delete(ctx, maps+"held", nil))
	must(alice.patch(ctx, maps+"held", `{"metadata":{"finalizers":null}}`))
	must(alice.create(ctx, pods, `{"metadata":{"name":"p"},"spec":{"nodeName":"n","containers":[{"name":"c","image":"i"}]}}`))
	must(bob.delete(ctx, pods+"p", nil))
	must(alice.delete(ctx, pods+"p", `{"gracePeriodSeconds":0}`))
	must(alice.create(ctx, pods, `{"metadata":{"name":"evicted"},"spec":{"containers":[{"name":"c","image":"i"}]}}`))
	eviction := must(bob.create(ctx, pods+"evicted/eviction", `{"apiVersion":"policy/v1","kind":"Eviction","metadata":{"name":"evicted"}}`))

	const creator = "alice with Go-http-client"
	c.wantAuthors(t, 1, "configmaps/"+generated, creator, "bob")
	c.wantAuthors(t, 1, "configmaps/held", creator, "bob", "alice")
	c.wantAuthors(t, 1, "pods/p", creator, "bob", "probably alice", "alice")
	remover := "bob"
	if eviction.Metadata.ResourceVersion == "" {
		remover = "probably bob" // Older versions of Kubernetes do not tell the revision of an eviction.
	}
	c.wantAuthors(t, 1, "pods/evicted", creator, "probably bob", "probably bob", remover)
}

// testWebhookOutage changes objects while the member that receives the audit events is down. The outage lasts a minute,
// except with -short.
func (c *auditCluster) testWebhookOutage(t *testing.T) {
	c.store[0].process.kill(t)
	killed := now()
	receiver := c.store[0]
	c.store = c.store[1:] // Omit the killed member: c.check expects all of c.store to be running.
	// Retry, because a write fails if kube-apiserver sends it to the killed member.
	waitFor(t, "kube-apiserver to write again", func() bool {
		_, err := c.api.patch(t.Context(), "/api/v1/namespaces/shop", `{"metadata":{"labels":{"outage":"yes"}}}`)
		return err == nil
	})
	c.kubectlAs(t, "carol", "create", "deployment", "api", "--image=api:1")
	c.kubectlAs(t, "alice", "scale", "deployment", "api", "--replicas=5")
	c.kubectlAs(t, "bob", "set", "image", "deployment/api", "api=api:2")
	c.kubectlAs(t, "carol", "delete", "deployment", "api")
	c.wantAuthors(t, 1, "deployments/api", "kubectl-create", "kubectl(scale)", "kubectl-set", "")
	if !testing.Short() {
		pauseFor(t.Context(), time.Minute-now().Sub(killed))
	}
	c.store = append([]*storeMember{receiver}, c.store...)
	c.startStore(t, receiver)
	// Skip member 0, which was restarted. If it has caught up from a snapshot, it may lack the deployment's versions.
	for member := 1; member < len(c.store); member++ {
		c.wantAuthors(t, member, "deployments/api", "carol with kubectl-create", "alice with kubectl(scale)", "bob with kubectl-set", "carol")
	}
	require.Contains(t, c.versionsAt(t, 0, "deployments/web"), "admin as bob [dev]", "earlier authors must survive kill -9")
}

func (c *auditCluster) testNoBodies(t *testing.T) {
	for _, m := range c.store {
		all, err := os.ReadFile(m.process.log)
		require.NoError(t, err)
		require.NoError(t, filepath.WalkDir(filepath.Join(c.dir, m.name+".data", "member", "history", "audit"), func(path string, d fs.DirEntry, err error) error {
			if err == nil && !d.IsDir() {
				content, _ := os.ReadFile(path) // Ignore the error: the member may have deleted the file.
				all = append(all, content...)
			}
			return err
		}))
		require.Equal(t, []bool{true, false}, []bool{strings.Contains(string(all), `"user":"alice"`), strings.Contains(string(all), bodyMarker)},
			"the logs of %s must contain the user, and must not contain the request body", m.name)
	}
}
