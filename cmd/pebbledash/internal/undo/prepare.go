package undo

import (
	"cmp"
	"fmt"
	"reflect"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
)

// setDesiredManifest sets s.After and s.Reason. It returns the fields that will keep their current values.
func (p *Plan) setDesiredManifest(s *Step) (keptFields []string) {
	old := manifest(s.old)
	current := manifest(s.newest)
	by := p.owners(s.old)
	s.After = old
	// Keep the current values of controller-owned fields, unless the user asked for this object by name. For a Node,
	// always keep them, because many controllers store state there.
	if s.specificity != ByName || kindOf(old) == "Node" {
		var m merger
		merged := m.mergeMaps("", field{old.Object, true, by}, field{current.Object, true, p.owners(s.newest)})
		fields, _ := merged.value.(map[string]any)
		s.After = &unstructured.Unstructured{Object: fields}
		keptFields = m.keptFields
	}
	switch n := replicasOf(current); {
	case (n > 0 || p.autoscaled[asTarget(s.newest)]) && n != replicasOf(s.After) && p.isAutoscaled(s.newest):
		copyField(s.After, current, "spec", "replicas")
		keptFields = append(keptFields, "spec.replicas (managed by an autoscaler)")
	case n == 0 && len(p.owners(s.newest).field("spec", "replicas")) == 0:
		// The workload was scaled to 0, and no field manager shows who did it. Autoscalers rarely scale to 0, so treat
		// this as a person's change and undo it.
		copyField(s.After, old, "spec", "replicas")
		keptFields = slices.DeleteFunc(keptFields, func(field string) bool { return strings.HasPrefix(field, "spec.replicas ") })
	}
	if s.Resource == volumes && isRetained(current) && !isRetained(s.After) {
		copyField(s.After, current, "spec", "persistentVolumeReclaimPolicy")
		keptFields = append(keptFields, "the reclaim policy (the old one would erase the disk)")
	}
	switch {
	case s.specificity == ByName:
		s.Reason = "you named it"
	case by.hasPerson():
		s.Reason = "declared with " + by.names(true)
	case s.Action == Update && p.owners(s.newest).hasPerson():
		s.Reason = "edited with " + p.owners(s.newest).names(true)
	case len(by) == 0:
		s.Reason = "no controller has written it"
	default:
		s.Reason = "needed by objects that a user declared"
	}
	return keptFields
}

// prepareUpdate sets the manifests of a step that changes an existing object.
func (p *Plan) prepareUpdate(s *Step) {
	keptFields := p.setDesiredManifest(s)
	s.Before = manifest(s.newest)
	if kindOf(s.old) == kindClaim {
		isGrowing, err := s.keepVolumeBinding()
		if err != nil {
			s.refuse(err)
			return
		}
		if isGrowing {
			keptFields = append(keptFields, "the size (its pending expansion can be reduced, but not cancelled)")
		}
	}
	switch differs := !equal(s.Before, s.After); {
	case differs && len(keptFields) > 0:
		s.Reason += "; keeps " + summarize(keptFields)
	case differs:
	case len(keptFields) > 0:
		s.skip(Leave, "it differs only in fields that are not restored: "+summarize(keptFields))
	default:
		s.Action = unchanged
	}
	if s.Writes() && s.hasStuckRollout() {
		s.Reason += "; afterwards you must delete its unready pods, because a StatefulSet does not replace them"
	}
}

// hasStuckRollout reports whether s will leave a StatefulSet stuck. This happens if s changes the pod template while a
// pod is unready, because the StatefulSet waits for that pod instead of replacing it.
func (s *Step) hasStuckRollout() bool {
	ready, _ := nested(s.newest, "status", "readyReplicas").(int64)
	pods, _ := nested(s.newest, "status", "replicas").(int64)
	return kindOf(s.newest) == kindStatefulSet && ready < pods && nestedString(s.newest, "spec", "podManagementPolicy") != "Parallel" &&
		!reflect.DeepEqual(nested(s.Before, "spec", "template"), nested(s.After, "spec", "template"))
}

// prepareCreation sets the manifest that recreates a deleted object.
func (p *Plan) prepareCreation(s *Step) {
	s.Action = Create
	s.Before = nil
	if keptFields := p.setDesiredManifest(s); len(keptFields) > 0 {
		s.Reason += "; keeps " + summarize(keptFields)
	}
	by := p.owners(s.old)
	forCreation(s.After, s.old, by)
	if s.specificity != ByName && by.isWrittenByPerson(s.old) {
		dropControllerAnnotations(s.After, slices.Concat(by, p.owners(s.newest)))
	}
	if s.Resource == volumes {
		s.reserve(cmp.Or(claimOf(s.newest), claimOf(s.old)))
	}
	if len(s.old.GetOwnerReferences()) > 0 {
		s.Reason += "; its owner references will not be restored"
	}
}

// summarize joins the first three strings, and appends the number of strings that it left out.
func summarize(all []string) string {
	const few = 3
	if len(all) > few {
		return fmt.Sprintf("%s, and %d more", strings.Join(all[:few], ", "), len(all)-few)
	}
	return strings.Join(all, ", ")
}
