package historyclient

import (
	"testing"

	"github.com/stretchr/testify/require"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"github.com/pebbledash/pebbledash/gateway/historypb"
	"github.com/pebbledash/pebbledash/gateway/objects"
)

func TestController(t *testing.T) {
	const (
		person = "a person"
		robot  = "system:serviceaccount:kube-system:replicaset-controller"
	)
	owned := new(unstructured.Unstructured)
	owned.SetOwnerReferences([]metav1.OwnerReference{{Kind: "ReplicaSet", Controller: new(true)}})
	for _, c := range []struct {
		user, manager string
		obj           *unstructured.Unstructured
		want          string
	}{
		{"", "kubectl-edit", owned, person},
		{"", "Helm", nil, person},
		{"", "", nil, person},
		{"", "operator", nil, "operator"},
		{"", "", owned, ""},
		{"alice", "her-script", nil, person},
		{"system:admin", "", owned, person},
		{robot, "argocd-controller", nil, person},
		{robot, "", new(unstructured.Unstructured), person},
		{robot, "", owned, robot},
	} {
		var r Record
		if c.user != "" {
			r.Authors = []*historypb.Author{{User: c.user}}
		}
		if c.manager != "" {
			r.FieldManagers = []objects.Manager{{Name: c.manager}}
		}
		got, ok := r.Controller(c.obj)
		if !ok {
			got = person
		}
		require.Equal(t, c.want, got, "%+v", c)
	}
}
