package objects

import (
	"cmp"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
)

// [Manifest] removes these fields, because kube-apiserver and the controllers write them.
var (
	serverFields = [][]string{
		{"status"},
		{"metadata", "managedFields"},
		{"metadata", "resourceVersion"},
		{"metadata", "uid"},
		{"metadata", "generation"},
		{"metadata", "selfLink"},
		{"metadata", "creationTimestamp"},
		{"metadata", "deletionTimestamp"},
		{"metadata", "deletionGracePeriodSeconds"},
	}
	serverAnnotations = []string{
		corev1.LastAppliedConfigAnnotation,
		"deployment.kubernetes.io/revision",
		"deprecated.daemonset.template.generation",
		"endpoints.kubernetes.io/last-change-trigger-time",
		"pv.kubernetes.io/bind-completed",
		"pv.kubernetes.io/bound-by-controller",
		"volume.beta.kubernetes.io/storage-provisioner",
		"volume.kubernetes.io/storage-provisioner",
		"volume.kubernetes.io/selected-node",
	}
	// jobLabels are the labels that Kubernetes generates for a Job. They would be wrong for a recreated Job.
	jobLabels = []string{"controller-uid", "job-name", "batch.kubernetes.io/controller-uid", "batch.kubernetes.io/job-name"}
	// serverFinalizers lists the finalizers that the control plane adds by itself, so a manifest does not need them.
	serverFinalizers = []string{
		"foregroundDeletion", "orphan", "kubernetes.io/pvc-protection", "kubernetes.io/pv-protection",
		"batch.kubernetes.io/job-tracking", "service.kubernetes.io/load-balancer-cleanup",
	}
	// serverFieldsByKind lists extra fields to remove from the manifests of certain kinds. Its keys are "kind/API
	// group".
	serverFieldsByKind = map[string][][]string{
		"Namespace/": {{"spec"}},
		"Pod/":       {{"spec", "nodeName"}},
		"Service/":   {{"spec", "clusterIP"}, {"spec", "clusterIPs"}, {"spec", "healthCheckNodePort"}},
		// Remove only these parts of claimRef. The claim's name must stay, so that the volume remains reserved for it.
		"PersistentVolume/": {{"spec", "claimRef", "uid"}, {"spec", "claimRef", "resourceVersion"}},
		// If the manifest kept the field "operation", Argo CD would repeat the sync that was under way.
		"Application/argoproj.io": {{"operation"}},
	}
)

// Manifest returns a copy of obj that "kubectl apply" can use to create or update the object.
func Manifest(obj *unstructured.Unstructured) *unstructured.Unstructured {
	obj = obj.DeepCopy()
	clusterIP, _, _ := unstructured.NestedString(obj.Object, "spec", "clusterIP")
	for _, f := range slices.Concat(serverFields, serverFieldsByKind[kindOf(obj)]) {
		unstructured.RemoveNestedField(obj.Object, f...)
	}
	switch kindOf(obj) {
	case "Service/":
		if clusterIP == "None" {
			_ = unstructured.SetNestedField(obj.Object, clusterIP, "spec", "clusterIP") // This cannot fail, because spec exists.
		}
	case "Secret/":
		if obj.Object["type"] == string(corev1.SecretTypeServiceAccountToken) {
			// Drop the token, because the token controller issues a new one. Drop the service account's UID too: a
			// stale UID makes the controller delete the Secret.
			delete(obj.Object, "data")
			unstructured.RemoveNestedField(obj.Object, "metadata", "annotations", corev1.ServiceAccountUIDKey)
		}
	case "Job/batch":
		cleanJob(obj)
	case "Pod/":
		cleanPod(obj)
	case "CustomResourceDefinition/apiextensions.k8s.io":
		convertCRDToV1(obj)
	case "ClusterRole/rbac.authorization.k8s.io":
		if obj.Object["aggregationRule"] != nil {
			delete(obj.Object, "rules") // The rules are aggregated from other roles.
		}
	}
	annotations := obj.GetAnnotations()
	for _, name := range serverAnnotations {
		delete(annotations, name)
	}
	if len(annotations) == 0 {
		annotations = nil
	}
	obj.SetAnnotations(annotations)
	finalizers := slices.DeleteFunc(obj.GetFinalizers(), func(f string) bool { return slices.Contains(serverFinalizers, f) })
	if len(finalizers) == 0 {
		finalizers = nil
	}
	obj.SetFinalizers(finalizers)
	// Drop the owner references, because their UIDs may be stale by the time the manifest is applied.
	obj.SetOwnerReferences(nil)
	dropNulls(obj)
	return obj
}

// kindOf returns an object's kind and API group, as in "Deployment/apps". It omits the API version.
func kindOf(obj *unstructured.Unstructured) string {
	k := obj.GroupVersionKind()
	return k.Kind + "/" + k.Group
}

// cleanJob removes a Job's generated selector, and the generated labels that match it.
func cleanJob(obj *unstructured.Unstructured) {
	if manual, _, _ := unstructured.NestedBool(obj.Object, "spec", "manualSelector"); manual {
		return
	}
	unstructured.RemoveNestedField(obj.Object, "spec", "selector")
	for _, path := range [][]string{{"metadata", "labels"}, {"spec", "template", "metadata", "labels"}} {
		for _, name := range jobLabels {
			unstructured.RemoveNestedField(obj.Object, append(slices.Clone(path), name)...)
		}
	}
}

// tokenVolumePrefix is the name prefix of a service account's token volume. Kubernetes adds this volume to each new
// Pod.
const tokenVolumePrefix = "kube-api-access-"

func cleanPod(obj *unstructured.Unstructured) {
	spec, _ := obj.Object["spec"].(map[string]any)
	dropToken(spec, "volumes")
	for _, kind := range []string{"containers", "initContainers", "ephemeralContainers"} {
		all, _ := spec[kind].([]any)
		for _, c := range all {
			if c, ok := c.(map[string]any); ok {
				dropToken(c, "volumeMounts")
			}
		}
	}
	delete(spec, "ephemeralContainers") // A Pod cannot be created with ephemeral containers.
}

func dropToken(parent map[string]any, list string) {
	all, ok := parent[list].([]any)
	if !ok {
		return
	}
	all = slices.DeleteFunc(all, func(v any) bool {
		fields, _ := v.(map[string]any)
		name, _ := fields["name"].(string)
		return strings.HasPrefix(name, tokenVolumePrefix)
	})
	if len(all) == 0 {
		delete(parent, list)
	} else {
		parent[list] = all
	}
}

// IsAutoCreated reports whether Kubernetes automatically recreates the object if it is deleted.
func IsAutoCreated(obj *unstructured.Unstructured) bool {
	// An object with a controlling owner is recreated by that owner. An object without a name is internal to
	// kube-apiserver.
	if metav1.GetControllerOf(obj) != nil || obj.GetName() == "" {
		return true
	}
	switch kindOf(obj) {
	case "Event/", "Event/events.k8s.io", "Lease/coordination.k8s.io", "IPAddress/networking.k8s.io":
		return true
	case "EndpointSlice/discovery.k8s.io":
		// People write EndpointSlices for Services without a selector. kube-apiserver writes the one for itself.
		return strings.HasSuffix(obj.GetLabels()["endpointslice.kubernetes.io/managed-by"], "-controller.k8s.io") ||
			(obj.GetNamespace() == metav1.NamespaceDefault && obj.GetName() == "kubernetes")
	case "APIService/apiregistration.k8s.io":
		return obj.GetLabels()["kube-aggregator.kubernetes.io/automanaged"] != ""
	case "Endpoints/":
		// Detect an Endpoints object that is managed by the endpoints controller. The controller sets an annotation and
		// a label. Check both, because the annotation is sometimes missing and the label exists only since Kubernetes
		// 1.33.
		_, triggered := obj.GetAnnotations()["endpoints.kubernetes.io/last-change-trigger-time"]
		return triggered || obj.GetLabels()["endpoints.kubernetes.io/managed-by"] != ""
	case "ClusterTrustBundle/certificates.k8s.io":
		return strings.HasPrefix(obj.GetName(), "kubernetes.io:kube-apiserver-serving:")
	case "ConfigMap/":
		return obj.GetName() == "kube-root-ca.crt"
	case "ServiceAccount/":
		return obj.GetName() == "default" && obj.Object["imagePullSecrets"] == nil
	case "Secret/":
		kind, _, _ := unstructured.NestedString(obj.Object, "type")
		return kind == "kubernetes.io/service-account-token"
	}
	return false
}

// HasCompleted reports whether a Pod or Job has finished running, successfully or not.
func HasCompleted(obj *unstructured.Unstructured) bool {
	switch kindOf(obj) {
	case "Pod/":
		phase, _, _ := unstructured.NestedString(obj.Object, "status", "phase")
		return phase == "Succeeded" || phase == "Failed"
	case "Job/batch":
		conditions, _, _ := unstructured.NestedSlice(obj.Object, "status", "conditions")
		return slices.ContainsFunc(conditions, func(c any) bool {
			fields, _ := c.(map[string]any)
			return (fields["type"] == "Complete" || fields["type"] == "Failed") && fields["status"] == "True"
		})
	}
	return false
}

// Objects are created in this order: firstKinds, all unlisted kinds, lastKinds.
var (
	firstKinds = []string{
		"Namespace", "CustomResourceDefinition", "PriorityClass", "StorageClass", "RuntimeClass", "IngressClass",
		"ResourceQuota", "LimitRange", "NetworkPolicy", "PodDisruptionBudget", "ServiceAccount", "Secret", "ConfigMap",
		"PersistentVolume", "PersistentVolumeClaim", "ClusterRole", "ClusterRoleBinding", "Role", "RoleBinding", "Service",
	}
	lastKinds = []string{
		"Pod", "ReplicationController", "ReplicaSet", "Deployment", "StatefulSet", "DaemonSet", "Job", "CronJob",
		"HorizontalPodAutoscaler", "Ingress", "APIService", "ValidatingAdmissionPolicy", "ValidatingAdmissionPolicyBinding",
		"MutatingWebhookConfiguration", "ValidatingWebhookConfiguration",
	}
)

func rank(kind string) int {
	if i := slices.Index(firstKinds, kind); i >= 0 {
		return i - len(firstKinds)
	}
	return slices.Index(lastKinds, kind) + 1
}

// CompareApplyOrder orders objects so that their dependencies are applied first. For example, a Namespace comes before
// a Pod.
func CompareApplyOrder(a, b *unstructured.Unstructured) int {
	return cmp.Or(
		cmp.Compare(rank(a.GetKind()), rank(b.GetKind())), cmp.Compare(a.GetKind(), b.GetKind()),
		cmp.Compare(a.GetNamespace(), b.GetNamespace()), cmp.Compare(a.GetName(), b.GetName()))
}
