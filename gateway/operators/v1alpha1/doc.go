// Package v1alpha1 has the objects of the operators' API: the cluster's members and raft groups, the stored
// Kubernetes resources, and the versions of their objects.
//
// +k8s:deepcopy-gen=package
// +k8s:openapi-gen=true
// +k8s:openapi-model-package=io.github.pebbledash.v1alpha1
// +groupName=pebbledash.github.io
package v1alpha1
