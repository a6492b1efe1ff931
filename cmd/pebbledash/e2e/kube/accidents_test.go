//go:build linux

package kube

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"
	"text/tabwriter"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sync/errgroup"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"sigs.k8s.io/yaml"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/decrypt"
	"github.com/pebbledash/pebbledash/gateway/objects"
)

// The environment variables of `make kube-undo`.
const (
	envUndo        = "PEBBLEDASH_KUBE_UNDO"
	envUndoObjects = "PEBBLEDASH_KUBE_OBJECTS"
)

// An accident is a mistake that "history apply -A" must undo.
type accident struct {
	name string
	// commands are the command lines that cause the accident. Each is passed to kubectl, unless it begins with "helm".
	// $CLAIMED stands for the name of the volume claimed in the namespace "billing".
	commands []string
	// byName lists the objects that "history apply" restores only if they are named explicitly, such as role bindings.
	// It has the form of command-line arguments.
	byName string
	// untouchedKeys is a regular expression for the keys of objects that the undo must not change.
	untouchedKeys string
}

var accidents = []accident{
	{name: "a namespace deleted", commands: []string{"delete namespace store"}, byName: "rolebinding/web secret/web-token -n store"},
	{name: "a chart rolled back wrongly", commands: []string{"helm rollback blog 1 -n blog"}, untouchedKeys: `sh\.helm\.release\.v1\.blog`},
	{name: "a release uninstalled", commands: []string{"helm uninstall wiki -n blog", "wait --for=delete pvc/wiki -n blog --timeout=90s"}},
	{name: "a definition deleted with its objects", commands: []string{"delete crd certificates.cert-manager.io"}},
	{name: "all config maps edited", commands: []string{
		`patch configmap settings -n store -p {"data":{"currency":"USD","debug":"on"}}`,
		`patch configmap settings -n billing -p {"data":null}`,
		`patch configmap blog wiki -n blog -p {"data":{"theme-2":"loud"}}`,
	}},
	{name: "a claim and its volume deleted", commands: []string{"delete pvc invoices -n billing", "delete pv $CLAIMED"}},
	{name: "a wrong image in an autoscaled deployment", commands: []string{
		"set image deployment/web web=example.com/web:broken -n store", "set env deployment/web MODE- DEBUG=1 -n store",
	}},
	{name: "a StatefulSet deleted with its claims", commands: []string{"delete statefulset,pvc --all -n store"}},
	{name: "Secrets overwritten, an account deleted", byName: "secret/web-token -n store", commands: []string{
		`patch secret password -n store -p {"stringData":{"password":"second"}}`,
		"delete serviceaccount web -n store", "wait --for=delete secret/web-token -n store --timeout=90s",
	}},
	{name: "network objects and a CronJob deleted", commands: []string{
		"delete globalnetworkpolicy/deny service/web ingress/web -n store", "delete cronjob invoices -n billing",
		`patch ippool pods --type=merge -p {"spec":{"disabled":true}}`,
	}},
}

// startUndoCluster starts a cluster for the tests of make kube-undo.
func startUndoCluster(t *testing.T) *cluster {
	t.Helper()
	if os.Getenv(envRun) != "1" || os.Getenv(envUndo) != "1" {
		t.Skipf("takes minutes: use `make kube-undo`, or set %s=1 and %s=1", envRun, envUndo)
	}
	b, err := decodeBinaries(os.Getenv(envChildBinaries))
	require.NoError(t, err)
	return startCluster(t, layout{members: 1}, workFolder(t), b, &report{})
}

// TestAccidents makes typical operator mistakes, such as deleting a namespace, and undoes them. After each undo, every
// object must be as it was just before the mistake.
func TestAccidents(t *testing.T) {
	c := startUndoCluster(t)
	c.populate(t)
	var report strings.Builder
	table := tabwriter.NewWriter(&report, 0, 8, 2, ' ', 0)
	fmt.Fprintln(table, "accident\tharmed\tcreated\tchanged\tby name\tleft alone\tcompared\twrong\ttime")
	for i, a := range accidents {
		ok := t.Run(a.name, func(t *testing.T) {
			// Note a revision to pass to the undo, and then make routine changes, such as cordoning a node. The undo
			// must revert only the accident, and keep the routine changes.
			good := c.markAndChange(t, i)
			want := c.contents(t)
			for _, command := range a.commands {
				c.run(t, command)
			}
			broken := c.contents(t)
			harmed := differingKeys(want, broken)
			require.NotEmpty(t, harmed)
			for _, key := range harmed {
				if a.untouchedKeys != "" && regexp.MustCompile(a.untouchedKeys).MatchString(key) {
					want[key] = broken[key]
				}
			}

			began := now()
			plan := c.history(t, "apply", "-A", good, "--yes")
			named := ""
			took := now().Sub(began)
			summary, _, _ := strings.Cut(plan, "\n\n")
			t.Log("\n" + summary)
			if a.byName != "" {
				named = c.history(t, append([]string{"apply", good, "--yes"}, strings.Fields(a.byName)...)...)
				require.Equal(t, strings.Count(a.byName, "/"), strings.Count(named, " created\n"))
			}
			c.waitForWorkloads(t)
			got := c.contents(t)
			wrong := differingKeys(want, got)
			fmt.Fprintf(table, "%s\t%d\t%d\t%d\t%d\t%d\t%d\t%d\t%s\n", a.name, len(harmed), strings.Count(plan, " created\n"), strings.Count(plan, " changed\n"),
				strings.Count(named, " created\n"), strings.Count(plan, "\nleave "), len(want), len(wrong), took.Round(10*time.Millisecond))
			for _, key := range wrong {
				t.Errorf("%s is\n%s\nwant\n%s", key, got[key], want[key])
			}
		})
		if !ok {
			break
		}
	}
	require.NoError(t, table.Flush())
	t.Log("\n" + report.String())
	for _, release := range []string{"blog", "wiki"} { // Helm must still be able to upgrade both releases.
		c.run(t, "helm upgrade "+release+" testdata/chart -n blog --set=tag=3")
		require.JSONEq(t, `{"theme-3":"plain"}`, c.field(t, "-n blog configmap/"+release, ".data"))
	}
}

func (c *cluster) populate(t *testing.T) {
	t.Helper()
	c.createCRD(t, "Certificate", "certificates.cert-manager.io", "Namespaced")
	c.createCRD(t, "ClusterIssuer", "clusterissuers.cert-manager.io", "Cluster")
	c.createCRD(t, "IPPool", "ippools.crd.projectcalico.org", "Cluster")
	c.createCRD(t, "IPAMBlock", "ipamblocks.crd.projectcalico.org", "Cluster")
	c.createCRD(t, "GlobalNetworkPolicy", "globalnetworkpolicies.crd.projectcalico.org", "Cluster")
	for i := range 8 {
		// Include three spare volumes, so that the test can catch a restored claim that binds to the wrong volume.
		c.applyManifests(t, volumeManifest(fmt.Sprint("pool-", i), "pool", "Retain"))
	}
	c.run(t, "apply -f testdata/applications.yaml")
	c.run(t, "create quota limits -n store --hard=services=10,persistentvolumeclaims=5,configmaps=20")
	c.run(t, "helm install blog testdata/chart -n blog --create-namespace --set=tag=1")
	c.run(t, "helm upgrade blog testdata/chart -n blog --set=tag=2")
	c.run(t, "helm install wiki testdata/chart -n blog --set=tag=2")
	c.run(t, "create secret generic api-tls -n billing --from-literal=serial=0 --field-manager=cert-manager-certificates-issuing")
	c.waitForWorkloads(t)
	c.run(t, `patch serviceaccount default -n store -p {"automountServiceAccountToken":false}`)
}

// markAndChange notes the current revision, and returns it as an --at flag. After that revision it makes routine
// changes, such as cordoning a node, which an undo must recognize and keep.
func (c *cluster) markAndChange(t *testing.T, round int) (moment string) {
	t.Helper()
	finish := c.startJob(t, fmt.Sprint("pay-", round))
	c.run(t, "uncordon "+nodeNames[1])
	c.run(t, "create rolebinding intern -n billing --clusterrole=edit --user=intern")
	moment = c.moment(t)
	c.run(t, "cordon "+nodeNames[1])
	c.run(t, "delete rolebinding intern -n billing")
	c.run(t, fmt.Sprintf(`patch ipamblock block --type=merge -p {"spec":{"allocations":[0,%d]}}`, round+1))
	c.run(t, fmt.Sprintf(`patch secret api-tls -n billing --field-manager=cert-manager-certificates-issuing -p {"stringData":{"serial":"%d"}}`, round+1))
	c.autoscale(t, "store", "web", round+2)
	finish()
	c.run(t, "wait --for=jsonpath={.spec.taints[0].key} --timeout=90s node/"+nodeNames[1])
	return moment
}

// run runs kubectl or helm. command has the syntax of accident.commands.
func (c *cluster) run(t *testing.T, command string) {
	t.Helper()
	args := strings.Fields(os.Expand(command, func(string) string {
		return c.field(t, "pv", `.items[?(@.spec.claimRef.name=="invoices")].metadata.name`)
	}))
	if args[0] != "helm" {
		c.kubectl(t, args...)
		return
	}
	helm := exec.CommandContext(t.Context(), "helm", args[1:]...)
	helm.Env = c.kubectlCommand(t.Context()).Env
	out, err := helm.CombinedOutput()
	require.NoError(t, err, "%s: %s", command, out)
}

// waitForWorkloads waits until the applications run, with their volumes and tokens.
func (c *cluster) waitForWorkloads(t *testing.T) {
	t.Helper()
	for _, workload := range []string{"deployment/web -n store", "statefulset/db -n store", "deployment/blog -n blog", "deployment/wiki -n blog"} {
		c.run(t, "rollout status --timeout=180s "+workload)
	}
	c.run(t, "wait pvc --all -A --for=jsonpath={.status.phase}=Bound --timeout=90s")
	c.run(t, "wait secret/web-token -n store --for=jsonpath={.data.token} --timeout=90s")
}

// derivedKeys matches the keys of objects whose names or contents are generated by controllers.
var derivedKeys = regexp.MustCompile(`^` + productionPrefix + `/(pods|replicasets|controllerrevisions|events|\w*leases|ranges|ipaddresses|endpointslices|services/endpoints)/`)

// contents returns the objects in the store by their keys, without the fields that change when an object
// is created again.
func (c *cluster) contents(t *testing.T) map[string]string {
	t.Helper()
	all, err := c.storeClient(t).Get(t.Context(), c.prefix()+"/", clientv3.WithPrefix())
	require.NoError(t, err)
	keys, err := decrypt.Load(t.Context(), c.creds.path(encryptionFile))
	require.NoError(t, err)
	contents := map[string]string{}
	for _, kv := range all.Kvs {
		if derivedKeys.Match(kv.Key) {
			continue
		}
		if strings.HasPrefix(string(kv.Key), c.prefix()+"/secrets/") {
			kv.Value, err = keys.Decrypt(t.Context(), kv.Key, kv.Value)
			require.NoError(t, err, "%s", kv.Key)
		}
		obj, err := objects.Decode(kv.Value)
		require.NoError(t, err, "%s", kv.Key)
		require.Empty(t, objects.Losses(kv.Value), "%s", kv.Key)
		annotations := obj.GetAnnotations()
		for _, name := range []string{"deployment.kubernetes.io/revision", "pv.kubernetes.io/bound-by-controller", "kubernetes.io/service-account.uid"} {
			delete(annotations, name)
		}
		fresh := []string{"status", "spec.claimRef.uid", "spec.claimRef.resourceVersion", "data.token"}
		if obj.GetNamespace() == "blog" {
			// Kubernetes assigns the cluster IPs in this namespace, so a recreated Service gets a new IP.
			fresh = append(fresh, "spec.clusterIP", "spec.clusterIPs")
		}
		for _, path := range fresh {
			unstructured.RemoveNestedField(obj.Object, strings.Split(path, ".")...)
		}
		obj.Object["metadata"] = fmt.Sprint(obj.GetLabels(), annotations, obj.GetDeletionTimestamp())
		text, err := yaml.Marshal(obj.Object)
		require.NoError(t, err)
		contents[string(kv.Key)] = string(text)
	}
	return contents
}

func differingKeys(a, b map[string]string) (keys []string) {
	for _, contents := range []map[string]string{a, b} {
		for key := range contents {
			if a[key] != b[key] {
				keys = append(keys, key)
			}
		}
	}
	slices.Sort(keys)
	return slices.Compact(keys)
}

// TestUndoInLargeCluster measures how long it takes to undo ten changes in a cluster with many objects.
func TestUndoInLargeCluster(t *testing.T) {
	const (
		edits  = 10
		prefix = productionPrefix + "/configmaps/default/"
	)
	c := startUndoCluster(t)
	c.installOperators(t)
	n := stormSize(t, envUndoObjects, 100_000)
	name := func(i int) string { return fmt.Sprintf("many-%07d", i) }

	// Create only the first object through kube-apiserver. Copying its stored value for the others is much faster.
	c.kubectl(t, "create", "configmap", name(0), "--from-literal=a=good", "--from-literal=text="+strings.Repeat("x", 700))
	store := c.storeClient(t)
	first, err := store.Get(t.Context(), prefix+name(0))
	require.NoError(t, err)
	uid := c.field(t, "configmap/"+name(0), ".metadata.uid")
	var g errgroup.Group
	g.SetLimit(stormClients)
	for i := 1; i < n; i++ {
		g.Go(func() error {
			value := strings.NewReplacer(name(0), name(i), uid, fmt.Sprintf("%08x", i)+uid[8:]).Replace(string(first.Kvs[0].Value))
			_, err := store.Put(t.Context(), prefix+name(i), value)
			return err
		})
	}
	require.NoError(t, g.Wait())
	poll(t, 5*stepTimeout, "kube-apiserver's cache to have all objects", func(ctx context.Context) bool {
		_, err := c.api.get(ctx, "/api/v1/namespaces/default/configmaps/"+name(n-1), "resourceVersion", "0")
		return err == nil
	})

	for _, way := range []struct {
		name string
		run  func(*testing.T, string, ...string) (string, error)
	}{{"a member", c.tryHistory}, {"kube-apiserver", c.runHistory}} {
		var times []time.Duration
		counted, requests := c.countRequests(t)
		for range 5 {
			good := c.moment(t)
			for i := range edits {
				c.kubectl(t, "patch", "configmap", name(i*n/edits), "-p", `{"data":{"a":"bad"}}`)
			}
			requests.Store(0)
			began := now()
			out, err := way.run(t, "", "apply", "-A", good, "--yes", counted)
			times = append(times, now().Sub(began).Round(time.Millisecond))
			require.NoError(t, err)
			require.Equal(t, edits, strings.Count(out, " changed\n"), out)
		}
		slices.Sort(times)
		t.Logf("%d of %d objects, history from %s: median %s of %s, %d requests to kube-apiserver", edits, n, way.name, times[len(times)/2], times, requests.Load())
	}
}
