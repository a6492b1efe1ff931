package undo

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/client-go/dynamic/fake"
)

// AwaitDeletions gives up early on a namespace whose deletion is stuck.
func TestAwaitDeletions(t *testing.T) {
	for condition, want := range map[string]time.Duration{
		"NamespaceContentRemaining":         stalledDeletionTimeout,
		"NamespaceDeletionDiscoveryFailure": failingDeletionTimeout,
	} {
		synctest.Test(t, func(t *testing.T) {
			namespace := &unstructured.Unstructured{Object: map[string]any{
				"apiVersion": "v1", "kind": "Namespace", "metadata": map[string]any{"name": "shop", "deletionTimestamp": "2026-01-01T00:00:00Z"},
				"status": map[string]any{"conditions": []any{map[string]any{"type": condition, "status": "True", "message": "the cause"}}},
			}}
			p := NewPlan(Config{Client: fake.NewSimpleDynamicClient(runtime.NewScheme(), namespace)})
			p.deleting = []Ref{{Resource: namespaces, Name: "shop"}}
			var told []string
			began := time.Now()
			_, err := p.AwaitDeletions(t.Context(), func(_ Ref, remaining string) { told = append(told, remaining) })
			require.NoError(t, err)
			require.Equal(t, []string{"", "the cause"}, told)
			require.InDelta(t, want, time.Since(began), float64(2*pollInterval), condition)
		})
	}
}
