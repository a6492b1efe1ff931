package objects_test

import (
	"bytes"
	"compress/flate"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"k8s.io/apimachinery/pkg/api/meta"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/serializer/cbor/direct"
	"k8s.io/apimachinery/pkg/runtime/serializer/protobuf"
	"k8s.io/client-go/kubernetes/scheme"
	"sigs.k8s.io/yaml"

	"github.com/pebbledash/pebbledash/gateway/objects"
)

const pod = `{"apiVersion":"v1","kind":"Pod","metadata":{"name":"p","namespace":"shop"},"spec":{"containers":[{"name":"c","image":"i:1"}]}}`

// stored returns an object as kube-apiserver stores it: as protobuf, or as JSON if it is a custom
// resource.
func stored(tb testing.TB, text string) []byte {
	tb.Helper()
	obj, _, err := scheme.Codecs.UniversalDeserializer().Decode([]byte(text), nil, nil)
	if runtime.IsNotRegisteredError(err) {
		return []byte(text)
	}
	require.NoError(tb, err)
	var b bytes.Buffer
	require.NoError(tb, protobuf.NewSerializer(scheme.Scheme, scheme.Scheme).Encode(obj, &b))
	return b.Bytes()
}

// deflated compresses value in the format of KEP-6264.
func deflated(tb testing.TB, value []byte, length int) []byte {
	tb.Helper()
	b := bytes.NewBuffer(binary.AppendUvarint(nil, uint64(length)))
	w, err := flate.NewWriter(b, flate.BestSpeed)
	require.NoError(tb, err)
	_, err = w.Write(value)
	require.NoError(tb, err)
	require.NoError(tb, w.Close())
	return framed(1, b.Bytes())
}

func framed(algorithm byte, body []byte) []byte {
	head := []byte{0, 'k', '8', 's', algorithm}
	sum := crc32.Checksum(append(bytes.Clone(head), body...), crc32.MakeTable(crc32.Castagnoli))
	return append(binary.LittleEndian.AppendUint32(head, sum), body...)
}

func TestDecode(t *testing.T) {
	value := stored(t, pod)
	cbor, err := direct.Marshal(map[string]any{"apiVersion": "example.com/v1", "kind": "Widget", "metadata": map[string]any{"name": "w"}})
	require.NoError(t, err)
	for name, value := range map[string][]byte{
		"Pod":            value,
		"Pod stored":     framed(0, value),
		"Pod deflated":   deflated(t, value, len(value)),
		"Widget":         []byte(`{"apiVersion":"example.com/v1","kind":"Widget","metadata":{"name":"w"}}`),
		"Widget as CBOR": append([]byte("\xd9\xd9\xf7"), bytes.TrimPrefix(cbor, []byte("\xd9\xd9\xf7"))...),
	} {
		obj, err := objects.Decode(value)
		require.NoError(t, err, name)
		kind, _, _ := strings.Cut(name, " ")
		require.Equal(t, kind, obj.GetKind())
		require.NotEmpty(t, obj.GetName())
		require.NotContains(t, obj.Object["metadata"], "creationTimestamp")
	}

	var u runtime.Unknown
	require.NoError(t, u.Unmarshal(value[4:]))
	u.APIVersion = "new.k8s.io/v9"
	u.Kind = "Novelty"
	unknown, err := u.Marshal()
	require.NoError(t, err)
	obj, err := objects.Decode(append([]byte("k8s\x00"), unknown...))
	require.ErrorIs(t, err, objects.ErrMetadataOnly)
	require.Equal(t, "p", obj.GetName())

	_, err = objects.Decode([]byte("k8s:enc:aescbc:v1:key1:\x01\x02:\x03"))
	var enc *objects.EncryptedError
	require.ErrorAs(t, err, &enc)
	require.Equal(t, "aescbc:v1:key1", enc.Provider)
	for _, bad := range [][]byte{nil, []byte("text"), []byte("7"), []byte("null")} {
		_, err := objects.Decode(bad)
		require.ErrorIs(t, err, objects.ErrNotObject, "%q", bad)
	}
	// Callers skip a value that fails with ErrNotObject. So a damaged object must fail with a different error.
	_, err = objects.Decode(value[:len(value)/2])
	require.ErrorContains(t, err, "cannot be decoded")
	require.NotErrorIs(t, err, objects.ErrNotObject)
	for _, bad := range [][]byte{
		framed(2, value), framed(1, nil), append(framed(0, value), 0), []byte("\x00k8s\x01"), deflated(t, value, len(value)-1), deflated(t, value, len(value)+1),
		deflated(t, value, 1<<40), deflated(t, value, len(value))[:40],
	} {
		_, err := objects.Decode(bad)
		require.ErrorContains(t, err, "compress", "%q", bad)
	}
}

func FuzzDecode(f *testing.F) {
	value := stored(f, pod)
	f.Add(value)
	f.Add(deflated(f, value, len(value)))
	f.Add([]byte("k8s:enc:kms:v2:a:b"))
	f.Add([]byte("\xd9\xd9\xf7\xa1\x61a\x01"))
	f.Add([]byte(`{"kind":"Secret","metadata":{"annotations":7},"data":[null,{"a":null}]}`))
	f.Fuzz(func(t *testing.T, value []byte) {
		obj, err := objects.Decode(value)
		if obj == nil {
			require.Error(t, err)
			return
		}
		require.Empty(t, objects.Changes(obj, obj))
		objects.Managers(nil, obj)
		objects.IsAutoCreated(obj)
		objects.Losses(value)
		objects.Manifest(obj)
		_, err = objects.Diff(nil, obj, "a", "b")
		require.NoError(t, err)
	})
}

func parse(t *testing.T, text string) *unstructured.Unstructured {
	t.Helper()
	obj, err := objects.Decode(stored(t, text))
	require.NoError(t, err)
	return obj
}

func TestChanges(t *testing.T) {
	const deployment = `{"apiVersion":"apps/v1","kind":"Deployment","metadata":{"name":"web","generation":GEN,"managedFields":[
		{"manager":"kubectl","operation":"Update","time":"2026-01-01T00:00:00Z"},
		{"manager":"MANAGER","operation":"Update","subresource":"status","time":"2026-01-01T00:00:0GENZ"}]},
		"spec":{"replicas":GEN,"template":{"spec":{"containers":[{"name":"a","image":"a:1"},{"name":"b","image":"b:GEN"}]}}}}`
	version := func(gen string) *unstructured.Unstructured {
		return parse(t, strings.NewReplacer("GEN", gen, "MANAGER", "kube-controller-manager").Replace(deployment))
	}
	one := version("1")
	two := version("2")
	var got []string
	for _, c := range objects.Changes(one, two) {
		got = append(got, c.String())
	}
	require.Equal(t, []string{"spec.replicas: 1 → 2", "spec.template.spec.containers[b].image: b:1 → b:2"}, got)
	require.Equal(t, "[kube-controller-manager(status)]", strings.ReplaceAll(strings.TrimSpace(sprint(objects.Managers(one, two))), "\n", ""))
	require.Len(t, objects.Managers(nil, one), 2)

	// The data of Secrets never appears in the output.
	secret := func(data string) *unstructured.Unstructured {
		applied := strconv.Quote(`{"data":{` + data + `}}`)
		return parse(t, `{"apiVersion":"v1","kind":"Secret","metadata":{"name":"s","annotations":{
			"kubectl.kubernetes.io/last-applied-configuration":`+applied+`,"plain":"text"}},"data":{`+data+`}}`)
	}
	before := secret(`"a":"aGlkZGVu","b":"aGlkZGVu","c":"aGlkZGVu"`)
	after := secret(`"a":"aGlkZGVu","b":"c2VjcmV0","d":"c2VjcmV0"`)
	changes := sprint(objects.Changes(before, after))
	require.Contains(t, changes, "data.b: changed")
	require.Contains(t, changes, "data.c: - ***")
	require.Contains(t, changes, "data.d: + ***")
	diff, err := objects.Diff(before, after, "before", "after")
	require.NoError(t, err)
	require.Contains(t, diff, "-  b: '*** (before)'\n")
	require.Contains(t, diff, "+  b: '*** (after)'\n")
	objects.RedactSecret(after)
	require.Equal(t, map[string]any{"a": "*** (6 bytes)", "b": "*** (6 bytes)", "d": "*** (6 bytes)"}, after.Object["data"])
	require.Equal(t, "text", after.GetAnnotations()["plain"])
	// "kubectl apply" keeps a copy of the data in an annotation.
	created := before.DeepCopy()
	applied := before.DeepCopy()
	created.SetAnnotations(nil)
	applied.SetAnnotations(map[string]string{"kubectl.kubernetes.io/last-applied-configuration": `{"data":{"a":"aGlkZGVu"}}`, "note": "x"})
	changes += sprint(objects.Changes(created, applied))
	require.Contains(t, changes, "metadata.annotations.note: + x\n")
	more, err := objects.Diff(created, applied, "before", "after")
	require.NoError(t, err)
	require.Contains(t, more, "+    note: x\n")
	for _, text := range []string{changes, diff, more, fmt.Sprint(after.Object)} {
		require.NotContains(t, text, "aGlkZGVu")
		require.NotContains(t, text, "c2VjcmV0")
	}
}

// A version without changes counts as unchanged, and lists of changes hide it. So Changes must miss no difference.
func TestChangesOfOrderAndNull(t *testing.T) {
	widget := func(spec string) *unstructured.Unstructured {
		return parse(t, `{"apiVersion":"example.com/v1","kind":"Widget","spec":`+spec+`}`)
	}
	for _, c := range []struct{ before, after, want string }{
		{`[{"name":"a"},{"name":"b"}]`, `[{"name":"b"},{"name":"a"}]`, `spec[*].name: ["a","b"] → ["b","a"]`},
		{`[{"name":"a"},{"name":"b"}]`, `[{"name":"b"}]`, `spec[a]: - {"name":"a"}`},
		{`[{"name":"b"}]`, `[{"name":"a"},{"name":"b"}]`, `spec[a]: + {"name":"a"}`},
		{`{"b":null}`, `{"a":null,"b":null}`, `spec.a: + null`},
		{`{"a":1}`, `{"a":null}`, `spec.a: 1 → null`},
	} {
		assert.Equal(t, "["+c.want+"\n]", sprint(objects.Changes(widget(c.before), widget(c.after))))
	}
}

func sprint[T interface{ String() string }](all []T) string {
	var b strings.Builder
	b.WriteString("[")
	for _, s := range all {
		b.WriteString(s.String() + "\n")
	}
	return b.String() + "]"
}

// Manifest removes the fields that the control plane has set.
func TestManifest(t *testing.T) {
	for _, c := range []struct{ name, object, want string }{
		{"Service", `{"apiVersion":"v1","kind":"Service","metadata":{"name":"s","uid":"1","finalizers":["service.kubernetes.io/load-balancer-cleanup"]},
			"spec":{"clusterIP":"10.0.0.1","clusterIPs":["10.0.0.1"],"ports":[{"port":80}]},"status":{"loadBalancer":{}}}`, `
apiVersion: v1
kind: Service
metadata:
  name: s
spec:
  ports:
  - port: 80
    targetPort: 0
`},
		{"ClusterRole of others", `{"apiVersion":"rbac.authorization.k8s.io/v1","kind":"ClusterRole","metadata":{"name":"r"},
			"aggregationRule":{"clusterRoleSelectors":[{"matchLabels":{"a":"b"}}]},"rules":[{"verbs":["get"]}]}`, `
aggregationRule:
  clusterRoleSelectors:
  - matchLabels:
      a: b
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: r
`},
		{"headless Service", `{"apiVersion":"v1","kind":"Service","metadata":{"name":"s"},"spec":{"clusterIP":"None","clusterIPs":["None"]}}`, `
apiVersion: v1
kind: Service
metadata:
  name: s
spec:
  clusterIP: None
`},
		{"Job", `{"apiVersion":"batch/v1","kind":"Job","metadata":{"name":"j","labels":{"batch.kubernetes.io/job-name":"j","a":"b"}},
			"spec":{"selector":{"matchLabels":{"batch.kubernetes.io/controller-uid":"1"}},"template":{"metadata":{"labels":{"controller-uid":"1"}},"spec":{"containers":null}}}}`, `
apiVersion: batch/v1
kind: Job
metadata:
  labels:
    a: b
  name: j
spec:
  template:
    metadata:
      labels: {}
    spec: {}
`},
		{"Pod", `{"apiVersion":"v1","kind":"Pod","metadata":{"name":"p"},"spec":{"nodeName":"n","volumes":[{"name":"kube-api-access-x"}],
			"containers":[{"name":"c","volumeMounts":[{"name":"kube-api-access-x","mountPath":"/t"},{"name":"v","mountPath":"/v"}]}]}}`, `
apiVersion: v1
kind: Pod
metadata:
  name: p
spec:
  containers:
  - name: c
    resources: {}
    volumeMounts:
    - mountPath: /v
      name: v
`},
		{"Widget", `{"apiVersion":"example.com/v1","kind":"Widget","metadata":{"name":"w","resourceVersion":"1","ownerReferences":[{"uid":"1"}]},"spec":{"size":9007199254740993},"status":{}}`, `
apiVersion: example.com/v1
kind: Widget
metadata:
  name: w
spec:
  size: 9007199254740993
`},
		{"CustomResourceDefinition", `{"apiVersion":"apiextensions.k8s.io/v1beta1","kind":"CustomResourceDefinition","metadata":{"name":"w"},"spec":{
			"group":"example.com","version":"v1","validation":{"openAPIV3Schema":{"type":"object"}},"versions":[{"name":"v1"},{"name":"v2"}],
			"additionalPrinterColumns":[{"name":"Size","JSONPath":".spec.size"}],
			"conversion":{"strategy":"Webhook","webhookClientConfig":{"url":"u"},"conversionReviewVersions":["v1"]}}}`, `
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: w
spec:
  conversion:
    strategy: Webhook
    webhook:
      clientConfig:
        url: u
      conversionReviewVersions:
      - v1
  group: example.com
  versions:
  - additionalPrinterColumns:
    - jsonPath: .spec.size
      name: Size
    name: v1
    schema:
      openAPIV3Schema:
        type: object
  - additionalPrinterColumns:
    - jsonPath: .spec.size
      name: Size
    name: v2
    schema:
      openAPIV3Schema:
        type: object
`},
	} {
		obj := parse(t, c.object)
		before := obj.DeepCopy()
		text, err := yaml.Marshal(objects.Manifest(obj).Object)
		require.NoError(t, err)
		require.Equal(t, c.want, "\n"+string(text), c.name)
		require.Equal(t, before, obj)
	}
}

// Control characters, which the YAML parser refuses, do not make a diff fail.
func TestDiffOfControlCharacters(t *testing.T) {
	diff, err := objects.Diff(nil, parse(t, `{"apiVersion":"v1","kind":"ConfigMap","data":{"a":"\u009b31m"}}`), "a", "b")
	require.NoError(t, err)
	require.Contains(t, diff, `a: "\x9B31m"`)
}

// The YAML library's own order of keys is random for keys that mix digits and letters, such as hashes.
func TestDiffOrderOfKeys(t *testing.T) {
	data := map[string]any{}
	for i := range byte(100) {
		data[fmt.Sprintf("%08x", crc32.ChecksumIEEE([]byte{i}))] = "v"
	}
	obj := &unstructured.Unstructured{Object: map[string]any{"data": data}}
	diff, err := objects.Diff(obj, obj, "a", "b")
	require.NoError(t, err)
	require.Empty(t, diff)
}

// Some tools copy a Secret's data into an annotation. A diff must hide such annotations.
func TestCopiesOfSecrets(t *testing.T) {
	secret := func(password string) *unstructured.Unstructured {
		return parse(t, `{"apiVersion":"v1","kind":"Secret","metadata":{"annotations":{"team":"sales","kapp.k14s.io/original":"`+password+`"}}}`)
	}
	before := secret("hunter1")
	after := secret("hunter2")
	diff, err := objects.Diff(before, after, "a", "b")
	require.NoError(t, err)
	require.Contains(t, diff, "team: sales")
	require.NotContains(t, diff+objects.Changes(before, after)[0].String(), "hunter")
}

// Changes hides the data of a Secret that kube-apiserver would have refused, too.
func TestChangesOfMalformedSecrets(t *testing.T) {
	before, err := objects.Decode([]byte(`{"kind":"Secret","data":[{"name":"a","value":"hunter1"}]}`))
	require.NoError(t, err)
	after, err := objects.Decode([]byte(`{"kind":"Secret","data":[{"name":"a","value":"hunter2"}],
		"metadata":{"annotations":{"original":"hunter2"}}}`))
	require.NoError(t, err)
	require.Equal(t, "[data[a].value: changed\nmetadata: + ***\n]", sprint(objects.Changes(before, after)))
}

func TestHasCompleted(t *testing.T) {
	for object, want := range map[string]bool{
		`{"apiVersion":"batch/v1","kind":"Job","metadata":{"name":"j"}}`:                                                                     false,
		`{"apiVersion":"batch/v1","kind":"Job","metadata":{"name":"j"},"status":{"conditions":[{"type":"Complete","status":"True"}]}}`:       true,
		`{"apiVersion":"batch/v1","kind":"Job","metadata":{"name":"j"},"status":{"conditions":[{"type":"FailureTarget","status":"True"}]}}`:  false,
		`{"apiVersion":"v1","kind":"Pod","metadata":{"name":"p"},"status":{"phase":"Running"}}`:                                              false,
		`{"apiVersion":"v1","kind":"Pod","metadata":{"name":"p"},"status":{"phase":"Failed"}}`:                                               true,
		`{"apiVersion":"example.com/v1","kind":"Job","metadata":{"name":"j"},"status":{"conditions":[{"type":"Complete","status":"True"}]}}`: false,
	} {
		require.Equal(t, want, objects.HasCompleted(parse(t, object)), object)
	}
}

func TestResource(t *testing.T) {
	for name, want := range map[string]string{
		"deployments": "deployments", "Deployment": "deployments", "deploy": "deployments", "deployments.apps": "apps/deployments",
		"ingress": "ingresses", "netpol": "networkpolicies", "endpoints": "endpoints", "no": "nodes", "crd": "customresourcedefinitions",
		"widgets.example.com": "example.com/widgets", "widgets": "widgets", "deployments.v1.apps": "apps/deployments", "services.serving.knative.dev": "serving.knative.dev/services",
	} {
		require.Equal(t, want, objects.Resource(name), name)
	}
}

// An API group may begin with a label that looks like an API version.
func TestAPIGroupNotMistakenForVersion(t *testing.T) {
	const name = "gadgets.v2.example.com"
	path, err := objects.PathOfStored(name)
	require.NoError(t, err)
	require.Equal(t, "v2.example.com/gadgets", path)
	_, ok := objects.CustomResourceOf(&unstructured.Unstructured{Object: map[string]any{"spec": map[string]any{
		"group": "v2.example.com", "names": map[string]any{"plural": "gadgets"},
	}}}, name)
	require.True(t, ok)
}

// CustomResourceOf accepts every name that kubectl accepts for a custom resource.
func TestCustomResourceOf(t *testing.T) {
	definition := &unstructured.Unstructured{Object: map[string]any{"spec": map[string]any{
		"group": "example.com", "scope": "Cluster",
		"names": map[string]any{"plural": "widgets", "singular": "widget", "kind": "Widget", "shortNames": []any{"wd"}},
	}}}
	for _, name := range []string{"widgets", "Widget", "wd", "widgets.example.com", "wd.example.com", "widgets.v1.example.com"} {
		c, ok := objects.CustomResourceOf(definition, name)
		require.True(t, ok, name)
		require.Equal(t, objects.CustomResource{Plural: "widgets", Group: "example.com", Scope: objects.ClusterWide}, c)
		require.Equal(t, "widgets.example.com", c.String())
	}
	for _, name := range []string{"", "web", "widgets.example.org", "widgets.example.com.", ".example.com"} {
		_, ok := objects.CustomResourceOf(definition, name)
		require.False(t, ok, name)
	}
	_, ok := objects.CustomResourceOf(&unstructured.Unstructured{Object: map[string]any{"spec": "x"}}, "widgets")
	require.False(t, ok)
}

// TestResources checks the storage paths of built-in resources, on which the permission checks depend.
func TestResources(t *testing.T) {
	for path, want := range map[string]string{
		"secrets": "secrets", "deployments": "deployments.apps", "events": "events", "ingress": "ingresses.networking.k8s.io",
		"minions": "nodes", "services/specs": "services", "services/endpoints": "endpoints", "controllers": "replicationcontrollers",
		"networkpolicies": "networkpolicies.networking.k8s.io", "roles": "roles.rbac.authorization.k8s.io", "namespaces": "namespaces",
	} {
		got, _ := objects.BuiltinResource(path)
		require.Equal(t, want, got.String(), path)
	}
	_, ok := objects.BuiltinResource("services")
	require.False(t, ok)
}

// TestFlagsKnowAllResources compares the list in storage/route with client-go. Only stored kinds have lists.
func TestFlagsKnowAllResources(t *testing.T) {
	for kind := range scheme.Scheme.AllKnownTypes() {
		object, err := scheme.Scheme.New(kind)
		require.NoError(t, err)
		_, err = meta.Accessor(object)
		if err != nil || !scheme.Scheme.Recognizes(kind.GroupVersion().WithKind(kind.Kind+"List")) || kind.Kind == "ComponentStatus" {
			continue
		}
		plural, _ := meta.UnsafeGuessKindToResource(kind)
		assert.Equal(t, plural.Resource, objects.Resource(kind.Kind))
	}
}
