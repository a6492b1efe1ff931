package undo

import (
	"cmp"
	"fmt"
	"reflect"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"github.com/pebbledash/pebbledash/gateway/objects"
)

// Specificity is how precisely the user selected an object.
type Specificity int

// The values of Specificity, from the least to the most precise.
const (
	ByScope       Specificity = iota // selected by namespace, as with "-n shop" or "-A"
	ByResource                       // selected by resource, as with "rolebindings"
	ByName                           // selected by name, as with "jobs/pay"
	neverRestored                    // marks objects that are never restored, however precisely the user selects them
)

// These kinds get special treatment. They are spelled as kindOf returns them.
const (
	kindAutoscaler  = "HorizontalPodAutoscaler.autoscaling"
	kindClaim       = "PersistentVolumeClaim"
	kindCRD         = "CustomResourceDefinition.apiextensions.k8s.io"
	kindNamespace   = "Namespace"
	kindPod         = "Pod"
	kindService     = "Service"
	kindStatefulSet = "StatefulSet.apps"
	kindVolume      = "PersistentVolume"
)

// A rule describes a class of objects that an undo skips by default, such as Jobs, which would run again.
type rule struct {
	reason string
	// override tells how the user can bypass the rule. For example, ByName means that an object is restored if the user
	// names it on the command line.
	override Specificity
	// risk is the warning to show if the user overrides the rule.
	risk string
	// kinds holds patterns for Kubernetes kinds that the rule covers, such as "*.coordination.k8s.io".
	kinds []string
}

var (
	ruleCertificateRequest = rule{
		reason: "restoring it would request a new certificate in your name", override: neverRestored,
		kinds: []string{"*Request.certificates.k8s.io", "CertificateRequest.cert-manager.io"},
	}
	ruleControllerManaged = rule{reason: "a controller maintains it", override: ByName}
	ruleControllerState   = rule{
		reason: "it records the state of a node or controller", override: ByName, risk: "controllers may act on outdated state",
		kinds: []string{
			"Node", "CSINode.storage.k8s.io", "CSIStorageCapacity.storage.k8s.io", "VolumeAttachment.storage.k8s.io",
			"ControllerRevision.apps", "*.coordination.k8s.io", "*.internal.apiserver.k8s.io", "ResourceSlice.resource.k8s.io",
			"IPAMBlock.*", "IPAMHandle.*", "BlockAffinity.*", "ClusterInformation.*projectcalico.org", "*.whereabouts.cni.cncf.io",
			"CiliumNode.*", "CiliumEndpoint*", "CiliumIdentity.*", "IPAddress*.ipam.*", "*.acme.cert-manager.io",
		},
	}
	ruleRBAC = rule{
		reason: "it grants rights", override: ByResource, risk: "it may restore permissions that were revoked on purpose",
		kinds: []string{"*.rbac.authorization.k8s.io", "*RoleBinding.*", "ClusterTrustBundle.certificates.k8s.io"},
	}
	ruleAdmission = rule{
		reason: "it intercepts requests to kube-apiserver", override: ByResource, risk: "it may read, change or refuse other people's requests",
		kinds: []string{"*.admissionregistration.k8s.io", "APIService.apiregistration.k8s.io"},
	}
	ruleCredential = rule{reason: "it is a credential for the cluster", override: ByName, risk: "anyone who can read it " +
		"can authenticate to the cluster"}
	ruleRunsOnce = rule{
		reason: "it runs once", override: ByName, risk: "it may run again",
		kinds: []string{
			"*Job.*", "JobSet.*", "*Run.*", "Workflow.*", "SparkApplication.*", "*Backup.*", "*Restore.*", "*Snapshot.*",
			"*Migration.*", "Eviction*",
		},
	}
	ruleExternalRef = rule{
		reason: "it refers to something outside the cluster", override: ByName, risk: "the disk, address or machine that it names may have another owner now",
		kinds: []string{
			kindVolume, "*SnapshotContent.*", "Endpoints", "EndpointSlice.discovery.k8s.io", "*.cluster.x-k8s.io", "NodeClaim.karpenter.sh",
			"*.services.k8s.aws", "*.cnrm.cloud.google.com", "*.upbound.io",
		},
	}
	ruleTerminating = rule{reason: "it was being deleted at the requested time", override: ByName}
)

// schedulerKinds holds patterns for kinds that schedule jobs, such as CronJob. An undo skips one-off jobs, but these
// kinds are safe to restore, even if their names look like those of jobs.
var schedulerKinds = []string{"*Cron*.*", "Scheduled*", "Recurring*", "ScaledJob.*"}

// ruleFor returns the [rule] that excludes an object from a plan, if any. current is nil for a deleted object.
func ruleFor(old, current *unstructured.Unstructured) *rule {
	kind := kindOf(old)
	controller := metav1.GetControllerOf(old)
	switch {
	case matchesAny(ruleCertificateRequest.kinds, kind):
		return &ruleCertificateRequest
	case kind == "Secret" && slices.Contains([]corev1.SecretType{corev1.SecretTypeServiceAccountToken, corev1.SecretTypeBootstrapToken},
		corev1.SecretType(nestedString(old, "type"))):
		return &ruleCredential
	case kind == kindClaim && controller != nil && controller.Kind != kindPod && old.GetDeletionTimestamp() == nil:
		// Restore the PersistentVolumeClaim although a controller owns it. Otherwise the controller would create a new
		// claim, without the old data.
		return nil
	case isDefaultAccount(old) && (current != nil || !isBare(old)):
		return nil
	case objects.IsAutoCreated(old):
		return &ruleControllerManaged
	}
	if r := hazardOf(old, current); r != nil {
		return r
	}
	if old.GetDeletionTimestamp() != nil {
		return &ruleTerminating
	}
	return nil
}

// hazardOf returns the rule that explains why writing an object may do harm, or nil.
func hazardOf(old, current *unstructured.Unstructured) *rule {
	kind := kindOf(old)
	for _, r := range []*rule{&ruleControllerState, &ruleRBAC, &ruleAdmission, &ruleExternalRef} {
		if matchesAny(r.kinds, kind) {
			return r
		}
	}
	switch {
	case matchesAny(ruleRunsOnce.kinds, kind) && !matchesAny(schedulerKinds, kind), hasRun(old),
		objects.HasCompleted(old), kind == kindPod && slices.Contains([]string{"Never", "OnFailure"}, nestedString(old, "spec", "restartPolicy")):
		return &ruleRunsOnce
	case kind == kindService && regainsAddress(old, current), old.GetAnnotations()["crossplane.io/external-name"] != "":
		return &ruleExternalRef
	}
	return nil
}

// hasRun reports whether obj has a completion time in its status. obj can be of any kind.
func hasRun(obj *unstructured.Unstructured) bool {
	return slices.ContainsFunc([]string{"completionTime", "completionTimestamp", "finishedAt"}, func(name string) bool {
		return nested(obj, "status", name) != nil
	})
}

// regainsAddress reports whether restoring a Service would bring back an external address that it has lost.
func regainsAddress(old, current *unstructured.Unstructured) bool {
	return slices.ContainsFunc([]string{"externalIPs", "loadBalancerIP", "externalName"}, func(name string) bool {
		address := nested(old, "spec", name)
		return address != nil && !reflect.DeepEqual(address, nested(current, "spec", name))
	})
}

// advice returns the rule's reason, followed by a hint on how to override the rule.
func (r *rule) advice() string {
	switch {
	case r == &ruleControllerManaged || r.override == neverRestored:
		return r.reason
	case r.override == ByResource:
		return r.reason + "; to include it, name the object or its resource type on the command line"
	}
	return r.reason + "; to include it, name it on the command line"
}

// Caution returns the reason why restoring obj from an old manifest may do harm, or "" if there is none. If omit is
// true, the caller should leave the object out, because it is of a kind that the system generates, such as a Node or a
// certificate request.
func Caution(obj *unstructured.Unstructured) (reason string, omit bool) {
	r := ruleFor(obj, nil)
	if r == nil || r == &ruleControllerManaged {
		return "", false
	}
	return r.reason, r == &ruleCertificateRequest || r == &ruleControllerState
}

// riskOf describes the irreversible effect of a change, if it has one. For a creation, before is nil.
func riskOf(before, after *unstructured.Unstructured) string {
	switch kindOf(after) {
	case kindService:
		switch wasLoadBalancer, isLoadBalancer := nestedString(before, "spec", "type") == "LoadBalancer", nestedString(after, "spec", "type") == "LoadBalancer"; {
		case wasLoadBalancer && !isLoadBalancer:
			return "its load balancer's address is released"
		case isLoadBalancer && !wasLoadBalancer:
			return "it gets a new load balancer, probably with another address"
		}
	case "CronJob.batch":
		if before != nil && nested(after, "spec", "suspend") != true &&
			(nested(before, "spec", "suspend") == true || nestedString(before, "spec", "schedule") != nestedString(after, "spec", "schedule")) {
			return "it may immediately start a Job for a run that it missed"
		}
	case kindStatefulSet:
		if replicasOf(after) < replicasOf(before) && nestedString(after, "spec", "persistentVolumeClaimRetentionPolicy", "whenScaled") == "Delete" {
			return "scaling down deletes the volume claims of the removed pods"
		}
	case kindCRD:
		if before != nil && !reflect.DeepEqual(nested(before, "spec", "versions"), nested(after, "spec", "versions")) {
			return "existing custom resources lose any fields that are not in the old schema"
		}
	}
	return ""
}

// isDefaultAccount reports whether obj is the service account that every namespace gets.
func isDefaultAccount(obj *unstructured.Unstructured) bool {
	return kindOf(obj) == "ServiceAccount" && obj.GetName() == "default"
}

// isBare reports whether an object contains nothing but its kind and name.
func isBare(obj *unstructured.Unstructured) bool {
	const apiVersionKindAndMetadata = 3
	return len(obj.Object) == apiVersionKindAndMetadata && len(obj.GetLabels())+len(obj.GetAnnotations()) == 0
}

// helmRelease returns "NAME -n NAMESPACE" if obj is Helm's record of a release. Otherwise it returns "".
func helmRelease(obj *unstructured.Unstructured) string {
	if labels := obj.GetLabels(); labels["owner"] == "helm" && strings.HasPrefix(obj.GetName(), "sh.helm.release.") {
		return labels["name"] + " -n " + obj.GetNamespace()
	}
	return ""
}

// applyRules marks the step s as skipped if its object should not be restored (see [rule]). For example, it skips Jobs,
// and it skips objects that a controller wrote. The user can override most of these decisions by naming the object on
// the command line.
//
// current is nil for a deleted object.
func (p *Plan) applyRules(s *Step, current *unstructured.Unstructured) {
	r := ruleFor(s.old, current)
	if r == nil && hasRun(s.newest) {
		r = &ruleRunsOnce
	}
	switch {
	case r == nil:
	case s.specificity >= r.override:
		s.Risk = cmp.Or(hazardOf(s.old, current), r).risk
	case s.specificity == ByName:
		s.skip(Refuse, r.reason)
	case r != &ruleControllerManaged:
		s.skip(Leave, r.advice())
		if release := s.old.GetAnnotations()["meta.helm.sh/release-name"]; r == &ruleRunsOnce && current == nil && release != "" {
			s.Reason += fmt.Sprintf("; WARNING: the next \"helm upgrade\" of %s creates it and so runs it again, unless you "+
				"remove it from the chart", release)
		}
	default:
		s.skip(Follow, r.reason)
		if by := metav1.GetControllerOf(s.old); by != nil {
			s.Reason = fmt.Sprintf("%s %s controls it", by.Kind, by.Name)
		}
	}
	if !s.Writes() || s.specificity == ByName {
		return
	}
	by := p.owners(s.old)
	kind := kindOf(s.old)
	switch {
	case by.isWrittenByPerson(s.old), current != nil && p.owners(current).hasPerson(), current != nil && by.hasPerson():
	case kind == kindClaim && strings.HasPrefix(by.field("spec", "accessModes").names(false), "kube-controller-manager"): // A StatefulSet created the claim.
	case kind == kindNamespace, kind == kindCRD, kind == kindClaim:
		s.onDemand = true
	default:
		s.skip(Leave, controllerWrittenReason(by))
	}
}

func controllerWrittenReason(by owners) string {
	return fmt.Sprintf("written by %s; to include this object, pass it as an argument or use --managers", by.names(false))
}
