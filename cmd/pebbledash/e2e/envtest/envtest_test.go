package envtest

import (
	"io"
	"net/http"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	corev1 "k8s.io/api/core/v1"
	extensions "k8s.io/apiextensions-apiserver/pkg/apis/apiextensions/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/watch"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/envtest"
)

func TestEnvtest(t *testing.T) {
	env := &envtest.Environment{UseExistingCluster: new(false), CRDs: []*extensions.CustomResourceDefinition{{
		ObjectMeta: metav1.ObjectMeta{Name: "things.example.com"},
		Spec: extensions.CustomResourceDefinitionSpec{
			Group: "example.com", Scope: extensions.NamespaceScoped,
			Names: extensions.CustomResourceDefinitionNames{Plural: "things", Kind: "Thing"},
			Versions: []extensions.CustomResourceDefinitionVersion{{
				Name: "v1", Served: true, Storage: true,
				Schema: &extensions.CustomResourceValidation{OpenAPIV3Schema: &extensions.JSONSchemaProps{Type: "object"}},
			}},
		},
	}}}
	env.ControlPlaneStartTimeout = 2 * time.Minute
	env.CRDInstallOptions.MaxTime = 2 * time.Minute
	// Without this, kube-apiserver needs a default route.
	env.ControlPlane.GetAPIServer().Configure().Set("advertise-address", "127.0.0.1").Set("endpoint-reconciler-type", "none")
	config, err := env.Start()
	require.NoError(t, err)
	defer func() { require.NoError(t, env.Stop()) }()

	response, err := http.Get(env.ControlPlane.Etcd.URL.JoinPath("metrics").String())
	require.NoError(t, err)
	defer response.Body.Close()
	metrics, err := io.ReadAll(response.Body)
	require.NoError(t, err)
	require.Contains(t, string(metrics), "pebbledash_")

	c, err := client.NewWithWatch(config, client.Options{})
	require.NoError(t, err)
	things := &unstructured.UnstructuredList{Object: map[string]any{"apiVersion": "example.com/v1", "kind": "ThingList"}}
	events, err := c.Watch(t.Context(), things)
	require.NoError(t, err)
	defer events.Stop()
	thing := &unstructured.Unstructured{Object: map[string]any{"apiVersion": "example.com/v1", "kind": "Thing"}}
	thing.SetNamespace(corev1.NamespaceDefault)
	thing.SetName("one")
	require.NoError(t, c.Create(t.Context(), thing))
	stale := thing.DeepCopy()
	thing.SetLabels(map[string]string{"a": "b"})
	require.NoError(t, c.Update(t.Context(), thing))
	require.True(t, apierrors.IsConflict(c.Update(t.Context(), stale)))
	require.NoError(t, c.Delete(t.Context(), thing))
	for _, want := range []watch.EventType{watch.Added, watch.Modified, watch.Deleted} {
		require.Equal(t, want, (<-events.ResultChan()).Type)
	}
}
