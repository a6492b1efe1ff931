//go:build linux

package kube

import (
	"bytes"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/base64"
	"encoding/pem"
	"fmt"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"regexp"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/encoding/protowire"
	"k8s.io/apimachinery/pkg/runtime"
)

// testUndoDoesNoHarm tests cases in which restoring every object would cause new damage.
func (c *cluster) testUndoDoesNoHarm(t *testing.T) {
	t.Run("volumes", c.testUndoVolumes)
	t.Run("lost disk", c.testUndoLostDisk)
	t.Run("certificate request", c.testUndoCertificateRequest)
	t.Run("job", c.testUndoJob)
	t.Run("notes of controllers", c.testUndoOperationalState)
	t.Run("unknown field", c.testUndoUnknownField)
	t.Run("server-side apply", c.testUndoServerSideApply)
	t.Run("applied namespace", c.testUndoAppliedNamespace)
	t.Run("actions", c.testUndoActions)
	t.Run("requests", c.testUndoRequests)
}

// moment returns the --at flag for the current revision.
func (c *cluster) moment(t *testing.T) string {
	t.Helper()
	return "--at=" + formatRevision(c.revisionNow(t))
}

func (c *cluster) applyManifests(t *testing.T, manifests ...string) {
	t.Helper()
	c.kubectlIn(t, "---\n"+strings.Join(manifests, "\n---\n"), "apply", "-f", "-")
}

// field returns a field of an object, or "" if there is no such object.
func (c *cluster) field(t *testing.T, object, path string) string {
	t.Helper()
	return c.kubectl(t, append(strings.Fields("get "+object), "--ignore-not-found", "-o=jsonpath={"+path+"}")...)
}

// wantPlan checks that the output of an undo lists the object with the given action and reason.
func wantPlan(t *testing.T, plan, action, object, reason string) {
	t.Helper()
	assert.Regexp(t, fmt.Sprintf(`(?m)^%s +%s +.*%s`, action, regexp.QuoteMeta(object), reason), plan)
}

func volumeManifest(name, class, policy string) string {
	return fmt.Sprintf(`{apiVersion: v1, kind: PersistentVolume, metadata: {name: %s}, spec: {capacity: {storage: 1Gi},
  accessModes: [ReadWriteOnce], storageClassName: %s, persistentVolumeReclaimPolicy: %s, hostPath: {path: /data/%[1]s}}}`, name, class, policy)
}

func claimManifest(name, class, volume string) string {
	return fmt.Sprintf(`{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: %s}, spec: {
  accessModes: [ReadWriteOnce], storageClassName: %s, volumeName: %q, resources: {requests: {storage: 1Gi}}}}`, name, class, volume)
}

// createCRD creates a CustomResourceDefinition that accepts any fields, and waits until the resource is served.
func (c *cluster) createCRD(t *testing.T, kind, resource, scope string) {
	t.Helper()
	plural, group, _ := strings.Cut(resource, ".")
	c.applyManifests(t, fmt.Sprintf(`{apiVersion: apiextensions.k8s.io/v1, kind: CustomResourceDefinition, metadata: {name: %s}, spec: {
  group: %s, scope: %s, names: {kind: %s, plural: %s}, versions: [{name: v1, served: true, storage: true,
  schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}]}}`, resource, group, scope, kind, plural))
	waitFor(t, resource+" to be served", func() bool {
		_, err := c.tryKubectl(t, "", "get", resource)
		return err == nil
	})
}

// boundVolume waits until a claim is bound, and returns its volume.
func (c *cluster) boundVolume(t *testing.T, claim string) string {
	t.Helper()
	c.kubectl(t, "wait", "pvc/"+claim, "--for=jsonpath={.status.phase}=Bound", "--timeout=90s")
	return c.field(t, "pvc/"+claim, ".spec.volumeName")
}

func (c *cluster) testUndoVolumes(t *testing.T) {
	bonds := map[string]string{"a": "vol-3", "b": "vol-2", "c": "vol-1"}
	for claim, volume := range bonds {
		c.applyManifests(t, volumeManifest(volume, "manual", "Retain"), claimManifest(claim, "manual", volume))
		c.boundVolume(t, claim)
	}
	good := c.moment(t)
	c.kubectl(t, "delete", "pvc", "a", "b", "c")
	c.kubectl(t, "delete", "pv", "vol-1", "vol-3") // vol-2 remains, in the phase Released.
	c.applyManifests(t, claimManifest("stranger", "manual", ""))

	plan := c.history(t, "apply", "-A", good, "--yes")
	for claim, volume := range bonds {
		require.Equal(t, volume, c.boundVolume(t, claim))
	}
	require.Empty(t, c.field(t, "pvc/stranger", ".spec.volumeName"))
	wantPlan(t, plan, "create !", "persistentvolumes/vol-3", "the volume of persistentvolumeclaims/a .*CANNOT BE UNDONE")
	wantPlan(t, plan, "change", "persistentvolumes/vol-2", "the volume of persistentvolumeclaims/b")
}

func (c *cluster) testUndoLostDisk(t *testing.T) {
	provisioned := strings.Replace(volumeManifest("dynamic", "fast", "Delete"),
		"name: dynamic", "name: dynamic, annotations: {pv.kubernetes.io/provisioned-by: csi.example.com}", 1)
	c.applyManifests(t, provisioned, claimManifest("db", "fast", "dynamic"))
	c.boundVolume(t, "db")
	good := c.moment(t)
	c.kubectl(t, "delete", "pvc/db")
	c.kubectl(t, "delete", "pv/dynamic", "--ignore-not-found") // as a provisioner does after erasing the disk

	plan, err := c.tryHistory(t, "", "apply", "pv,pvc", "-A", good, "--yes")
	require.Empty(t, c.field(t, "pv/dynamic", ".metadata.name")+c.field(t, "pvc/db", ".metadata.name"))
	require.ErrorContains(t, err, "1 of the objects cannot be restored")
	wantPlan(t, plan, "refuse", "persistentvolumeclaims/db -n default", "the backing disk has probably been erased")

	plan = c.history(t, "apply", "pvc/db", good, "--yes")
	wantPlan(t, plan, "create !", "persistentvolumeclaims/db -n default", "a different volume, without the old data")
	require.Equal(t, "Pending", c.field(t, "pvc/db", ".spec.volumeName}{.status.phase"))
}

func (c *cluster) testUndoCertificateRequest(t *testing.T) {
	_, key, err := ed25519.GenerateKey(nil)
	require.NoError(t, err)
	subject := pkix.Name{Organization: []string{"system:nodes"}, CommonName: "system:node:node-7"}
	request, err := x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{Subject: subject}, key)
	require.NoError(t, err)
	c.kubectl(t, "create", "clusterrolebinding", "stranger", "--clusterrole=system:node-bootstrapper", "--user=stranger")
	waitFor(t, "the stranger's rights", func() bool {
		_, err := c.tryKubectl(t, "", "auth", "can-i", "create", "csr", "--as=stranger")
		return err == nil
	})
	c.kubectlIn(t, fmt.Sprintf(`{"apiVersion": "certificates.k8s.io/v1", "kind": "CertificateSigningRequest", "metadata": {"name": "hello"},
		"spec": {"signerName": "kubernetes.io/kube-apiserver-client-kubelet", "usages": ["digital signature", "client auth"], "request": %q}}`,
		base64.StdEncoding.EncodeToString(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE REQUEST", Bytes: request}))),
		"create", "--as=stranger", "--validate=false", "-f", "-")
	good := c.moment(t)
	c.kubectl(t, "delete", "csr/hello", "clusterrolebinding/stranger")

	plan := c.history(t, "apply", "-A", good, "--yes")
	_, err = c.tryHistory(t, "", "apply", "csr/hello", good, "--yes")
	require.Empty(t, c.field(t, "csr/hello", ".spec.username")+c.field(t, "clusterrolebinding/stranger", ".subjects"))
	require.Error(t, err)
	wantPlan(t, plan, "leave", "certificatesigningrequests.certificates.k8s.io/hello", "in your name")
	wantPlan(t, plan, "leave", "clusterrolebindings.rbac.authorization.k8s.io/stranger", "it grants rights")
}

// startJob creates a Job whose pod is never scheduled, so that the test decides when the Job finishes.
func (c *cluster) startJob(t *testing.T, name string) (finishAndDelete func()) {
	t.Helper()
	c.applyManifests(t, fmt.Sprintf(`{apiVersion: batch/v1, kind: Job, metadata: {name: %s}, spec: {template: {spec: {
  schedulerName: none, restartPolicy: Never, containers: [{name: main, image: pay}]}}}}`, name))
	return func() {
		var pod string
		waitFor(t, "the Job's pod", func() bool {
			pod = c.field(t, "pods -l job-name="+name, ".items[*].metadata.name")
			return pod != ""
		})
		c.kubectl(t, "patch", "pod", pod, "--subresource=status", "-p", `{"status":{"phase":"Succeeded"}}`)
		c.kubectl(t, "wait", "job/"+name, "--for=condition=Complete", "--timeout=90s")
		c.kubectl(t, "delete", "job/"+name)
	}
}

func (c *cluster) testUndoJob(t *testing.T) {
	finish := c.startJob(t, "pay")
	running := c.moment(t)
	finish()
	for _, selection := range []string{"-A", "--namespace=default", "jobs"} {
		plan := c.history(t, "apply", selection, running, "--yes")
		require.Empty(t, c.field(t, "job/pay", ".metadata.name"), selection)
		wantPlan(t, plan, "leave", "jobs.batch/pay -n default", "it runs once")
	}
	plan := c.history(t, "apply", "job/pay", running, "--yes")
	wantPlan(t, plan, "create !", "jobs.batch/pay -n default", "CANNOT BE UNDONE: it may run again")
	require.Equal(t, "pay", c.field(t, "job/pay", ".metadata.name"))
}

// autoscale makes a deployment's autoscaler raise the number of replicas. The cluster has no metrics, so the autoscaler
// never lowers that number again.
func (c *cluster) autoscale(t *testing.T, namespace, name string, replicas int) {
	t.Helper()
	c.kubectl(t, "-n", namespace, "patch", "hpa", name, "-p", fmt.Sprintf(`{"spec":{"minReplicas":%d}}`, replicas))
	c.kubectl(t, "-n", namespace, "wait", "deployment/"+name, "--for=jsonpath={.spec.replicas}="+strconv.Itoa(replicas), "--timeout=90s")
	c.kubectl(t, "-n", namespace, "patch", "hpa", name, "-p", `{"spec":{"minReplicas":1}}`)
}

func (c *cluster) testUndoOperationalState(t *testing.T) {
	node := "node/" + nodeNames[1]
	c.createCRD(t, "IPAMBlock", "ipamblocks.crd.projectcalico.org", "Cluster")
	c.applyManifests(t,
		`{apiVersion: crd.projectcalico.org/v1, kind: IPAMBlock, metadata: {name: block}, spec: {allocations: [0]}}`,
		`{apiVersion: storage.k8s.io/v1, kind: VolumeAttachment, metadata: {name: csi-7}, spec: {
  attacher: csi.example.com, nodeName: node-7, source: {persistentVolumeName: disk}}}`,
		`{apiVersion: apps/v1, kind: Deployment, metadata: {name: busy}, spec: {replicas: 3, paused: true, selector: {matchLabels: {app: busy}},
  template: {metadata: {labels: {app: busy}}, spec: {containers: [{name: main, image: good}]}}}}`,
		`{apiVersion: autoscaling/v2, kind: HorizontalPodAutoscaler, metadata: {name: busy}, spec: {
  maxReplicas: 50, scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: busy}}}`)
	good := c.moment(t)
	c.kubectl(t, "cordon", node)
	defer c.kubectl(t, "uncordon", node)
	c.kubectl(t, "patch", "ipamblock/block", "--type=merge", "-p", `{"spec":{"allocations":[0,1]}}`)
	c.kubectl(t, "delete", "volumeattachment/csi-7")
	c.kubectl(t, "annotate", "deployment/busy", "seen=yes", "--field-manager=operator")
	c.autoscale(t, "default", "busy", 50)
	c.kubectl(t, "set", "image", "deployment/busy", "main=bad")

	const fields = ".spec.template.spec.containers[0].image} {.spec.replicas} {.metadata.annotations.seen"
	plan := c.history(t, "apply", "-A", good, "--yes")
	assert.Equal(t, "good 50 yes", c.field(t, "deployment/busy", fields))
	assert.Equal(t, "true", c.field(t, node, ".spec.unschedulable"))
	assert.Equal(t, "[0,1]", c.field(t, "ipamblock/block", ".spec.allocations"))
	require.Empty(t, c.field(t, "volumeattachment/csi-7", ".spec.nodeName"))
	wantPlan(t, plan, "change", "deployments.apps/busy -n default", "keeps .*spec.replicas")

	scaled := c.moment(t)
	c.kubectl(t, "scale", "deployment/busy", "--replicas=0")
	c.history(t, "apply", "-A", scaled, "--yes")
	assert.Equal(t, "good 50 yes", c.field(t, "deployment/busy", fields))

	c.kubectl(t, "delete", "deployment/busy")
	c.history(t, "apply", "deployment/busy", good, "--yes")
	assert.Equal(t, "good 50 ", c.field(t, "deployment/busy", fields))
}

// testUndoUnknownField checks that an undo refuses to restore a config map that has an unknown field. A newer
// kube-apiserver could have stored such a field.
func (c *cluster) testUndoUnknownField(t *testing.T) {
	const (
		key   = productionPrefix + "/configmaps/default/newer"
		magic = "k8s\x00"
	)
	c.kubectl(t, "create", "configmap", "newer", "--from-literal=a=good")
	store := c.storeClient(t)
	got, err := store.Get(t.Context(), key)
	require.NoError(t, err)
	var envelope runtime.Unknown
	require.NoError(t, envelope.Unmarshal(bytes.TrimPrefix(got.Kvs[0].Value, []byte(magic))))
	envelope.Raw = protowire.AppendString(protowire.AppendTag(envelope.Raw, 99, protowire.BytesType), "new")
	encoded, err := envelope.Marshal()
	require.NoError(t, err)
	_, err = store.Put(t.Context(), key, magic+string(encoded))
	require.NoError(t, err)
	good := c.moment(t)
	edited := magic + strings.Replace(string(encoded), "good", "poor", 1)
	_, err = store.Put(t.Context(), key, edited)
	require.NoError(t, err)

	plan, refusal := c.tryHistory(t, "", "apply", "configmap/newer", good, "--yes")
	got, err = store.Get(t.Context(), key)
	require.NoError(t, err)
	require.Equal(t, edited, string(got.Kvs[0].Value))
	require.Error(t, refusal)
	wantPlan(t, plan, "refuse", "configmaps/newer -n default", "does not know field 99")
}

// testUndoServerSideApply checks that a field manager can still change and remove its fields after an undo.
func (c *cluster) testUndoServerSideApply(t *testing.T) {
	apply := func(data string) {
		c.kubectlIn(t, `{"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "applied"}, "data": `+data+"}",
			"apply", "--server-side", "--field-manager=kustomize-controller", "-f", "-")
	}
	for _, accident := range [][]string{{"patch", "configmap/applied", "-p", `{"data":{"a":"0","b":"0"}}`}, {"delete", "configmap/applied"}} {
		apply(`{"a":"1","b":"1"}`)
		good := c.moment(t)
		c.kubectl(t, accident...)
		c.history(t, "apply", "configmaps", good, "--yes")
		require.JSONEq(t, `{"a":"1","b":"1"}`, c.field(t, "configmap/applied", ".data"))
		apply(`{"a":"2"}`)
		require.JSONEq(t, `{"a":"2"}`, c.field(t, "configmap/applied", ".data"))
	}
}

// testUndoAppliedNamespace checks that a second undo can tell who has recreated a namespace. The namespace comes from
// server-side apply, so the first undo returns its fields to the applier.
func (c *cluster) testUndoAppliedNamespace(t *testing.T) {
	const risk = "its namespace was recreated"
	apply := func(manager, labels string) {
		c.kubectlIn(t, `{"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "bank", "labels": `+labels+"}}",
			"apply", "--server-side", "--field-manager="+manager, "-f", "-")
	}
	apply("kustomize-controller", `{"team":"a"}`)
	c.kubectl(t, "-n", "bank", "create", "configmap", "rates")
	good := c.moment(t)
	c.kubectl(t, "delete", "namespace/bank")
	c.history(t, "apply", "namespaces/bank", good, "--yes")
	apply("kustomize-controller", `{"team":"b","kubernetes.io/metadata.name":"bank"}`) // must have no conflict
	c.history(t, "apply", "namespaces/bank", good, "--yes")
	plan := c.history(t, "apply", "configmaps/rates", "-n", "bank", good, "--dry-run")
	wantPlan(t, plan, "create", "configmaps/rates -n bank", "you named it")
	require.NotContains(t, plan, risk)

	c.kubectl(t, "delete", "namespace/bank")
	apply("operator", `{"team":"c"}`)
	c.history(t, "apply", "namespaces/bank", good, "--yes")
	require.Equal(t, "a", c.field(t, "namespace/bank", ".metadata.labels.team"))
	plan = c.history(t, "apply", "configmaps/rates", "-n", "bank", good, "--dry-run")
	wantPlan(t, plan, "create !", "configmaps/rates -n bank", risk)
}

// testUndoActions runs the commands that "history changes" offers for the deletion of a namespace and of a definition.
func (c *cluster) testUndoActions(t *testing.T) {
	c.createCRD(t, "Brick", "bricks.example.com", "Namespaced")
	c.applyManifests(t, `{apiVersion: v1, kind: Namespace, metadata: {name: yard}}`,
		`{apiVersion: v1, kind: Secret, metadata: {name: gate, namespace: yard}, stringData: {code: "123"}}`,
		`{apiVersion: example.com/v1, kind: Brick, metadata: {name: red}}`)
	from := "--from=" + formatRevision(c.revisionNow(t))
	c.kubectl(t, "delete", "crd/bricks.example.com", "namespace/yard")
	changes := c.history(t, "changes", "-A", from)
	require.Regexp(t, `namespaces/yard .* deleted, with \d objects?\n`, changes)
	require.Contains(t, changes, "\n    secrets/yard/gate\n")

	// Just before the namespace is gone, it is empty.
	deleted := regexp.MustCompile(`"revision":(\d+).*"what":"deleted"`).FindStringSubmatch(c.history(t, "versions", "namespaces/yard", "-w", "json"))
	late := "--at=" + formatRevision(parseRevision(t, deleted[1])-1)
	_, err := c.tryHistory(t, "", "apply", "namespaces/yard", late, "--yes")
	require.ErrorContains(t, err, "would come back empty")
	wantPlan(t, c.history(t, "apply", "-n", "yard", late, "--dry-run"), "create", "secrets/gate -n yard", "")

	commands := regexp.MustCompile(`To undo it: pebbledash (.*)`).FindAllStringSubmatch(changes, -1)
	require.Len(t, commands, 2, changes)
	for _, command := range commands {
		runProgram(t, "sh", "-c", `"$0" `+command[1]+` --yes --kubeconfig="$1"`, c.bin.store, c.kubeconfig)
	}
	require.Equal(t, "MTIz", c.field(t, "secret/gate -n yard", ".data.code"))
	require.Equal(t, "red", c.field(t, "bricks.example.com/red", ".metadata.name"))
}

// countRequests starts a proxy that counts requests to kube-apiserver. It returns a --kubeconfig flag that points to
// the proxy, and the counter.
func (c *cluster) countRequests(t *testing.T) (flag string, requests *atomic.Int64) {
	t.Helper()
	to, err := url.Parse(apiURL)
	require.NoError(t, err)
	requests = &atomic.Int64{}
	proxy := httptest.NewServer(&httputil.ReverseProxy{Transport: c.api.HTTP.Transport, Rewrite: func(r *httputil.ProxyRequest) {
		requests.Add(1)
		r.SetURL(to)
		r.Out.Header.Set("Authorization", "Bearer "+c.api.Token)
	}})
	t.Cleanup(proxy.Close)
	return "--kubeconfig=" + c.creds.kubeconfig(t, "counted", proxy.URL, ""), requests
}

// testUndoRequests checks that an undo sends no requests for the hundreds of objects that have not changed.
func (c *cluster) testUndoRequests(t *testing.T) {
	c.kubectl(t, "create", "configmap", "one", "--from-literal=a=good")
	good := c.moment(t)
	c.kubectl(t, "patch", "configmap/one", "-p", `{"data":{"a":"bad"}}`)
	counted, requests := c.countRequests(t)
	c.history(t, "apply", "-A", good, "--yes", counted)
	require.Equal(t, "good", c.field(t, "configmap/one", ".data.a"))
	require.EqualValues(t, 4, requests.Load(), "want 4 requests: for the cluster's identity, the object, a dry run, and the write")
}
