package v1alpha1

import (
	"fmt"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
)

// GroupVersion is the API group and version of the objects in this package.
var GroupVersion = schema.GroupVersion{Group: "pebbledash.github.io", Version: "v1alpha1"}

// AddToScheme registers the types of this package with a scheme. Both the server and clients can use it.
func AddToScheme(s *runtime.Scheme) error {
	s.AddKnownTypes(GroupVersion,
		&ClusterMember{}, &ClusterMemberList{},
		&ControlPlane{}, &ControlPlaneList{},
		&RaftGroup{}, &RaftGroupList{},
		&StoredResource{}, &StoredResourceList{},
		&ObjectVersion{}, &ObjectVersionList{},
	)
	metav1.AddToGroupVersion(s, GroupVersion)
	return s.AddFieldLabelConversionFunc(GroupVersion.WithKind("ObjectVersion"), func(label, value string) (string, string, error) {
		switch label {
		case "metadata.name", "metadata.namespace", FieldResource, FieldObjectName, FieldFrom, FieldTo, FieldChanged, FieldWithheld, FieldSearch:
			return label, value, nil
		}
		return "", "", fmt.Errorf(`the resource "objectversions" does not support the field selector %q`, label)
	})
}
