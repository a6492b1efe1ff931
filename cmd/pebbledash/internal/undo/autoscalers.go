package undo

import (
	"context"
	"fmt"
	"slices"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
)

type scaleTarget struct{ namespace, kind, name string }

func asTarget(obj *unstructured.Unstructured) scaleTarget {
	return scaleTarget{obj.GetNamespace(), obj.GetKind(), obj.GetName()}
}

// findAutoscalers records which workloads have an autoscaler, either in the cluster or in the plan.
func (p *Plan) findAutoscalers(ctx context.Context) error {
	note := func(autoscaler *unstructured.Unstructured, isIdle bool) {
		target := func(field string) string { return nestedString(autoscaler, "spec", "scaleTargetRef", field) }
		p.autoscaled[scaleTarget{autoscaler.GetNamespace(), target("kind"), target("name")}] = isIdle
	}
	for _, s := range p.writeSteps() {
		if kindOf(s.old) == kindAutoscaler {
			note(s.old, false)
		}
	}
	listed := map[string]bool{}
	for _, s := range p.writeSteps() {
		if listed[s.Namespace] || nested(s.old, "spec", "replicas") == nil {
			continue
		}
		listed[s.Namespace] = true
		list, err := p.Client.Resource(autoscalers.WithVersion("v2")).Namespace(s.Namespace).List(ctx, metav1.ListOptions{})
		if apierrors.IsForbidden(err) {
			// Carry on without this namespace's autoscalers. isAutoscaled can still recognize most autoscaled workloads
			// by their managedFields.
			continue
		}
		if err != nil {
			return fmt.Errorf("cannot list autoscalers: %w", err)
		}
		for i := range list.Items {
			note(&list.Items[i], hasScaledToZero(&list.Items[i]))
		}
	}
	return nil
}

// hasScaledToZero reports whether an autoscaler has itself stopped all pods of its target.
func hasScaledToZero(autoscaler *unstructured.Unstructured) bool {
	return len(trueConditions(autoscaler, "ScaledToZero")) > 0
}

// isAutoscaled reports whether a workload is an autoscaler's target, or was last scaled by a controller.
func (p *Plan) isAutoscaled(obj *unstructured.Unstructured) bool {
	scaled := slices.ContainsFunc(obj.GetManagedFields(), func(e metav1.ManagedFieldsEntry) bool { return e.Subresource == "scale" })
	_, isTarget := p.autoscaled[asTarget(obj)]
	return isTarget || (scaled && p.owners(obj).field("spec", "replicas").onlyControllers())
}
