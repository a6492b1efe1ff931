package undo

import (
	"cmp"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/dynamic"

	"github.com/pebbledash/pebbledash/gateway/objects"
)

// A Change is the history of one object since the undo's target time (see [Plan]).
type Change struct {
	// Ref is derived from the object's key, which does not always include the API group.
	Ref
	// Existed is set if the object existed at the undo's target time.
	Existed bool
	// Was holds the object's stored value at the undo's target time. It is nil if the history lacks that value.
	Was []byte
	// Last is the newest stored value. Deleted is set if the object was deleted afterwards.
	Last    []byte
	Deleted bool
	// Between holds the values before Last, starting with the value at the target time. It is set only for
	// PersistentVolumes.
	Between [][]byte
}

// Config holds the dependencies and settings of a plan.
type Config struct {
	Client dynamic.Interface
	// Volumes iterates over the PersistentVolumes that have changed since the target time.
	Volumes func(func(*Change)) error
	// Selector filters the objects by their labels at the undo's target time. If an object did not exist then, its
	// newest labels are used.
	Selector labels.Selector
	// Managers holds name patterns for extra field managers to treat like kubectl. Their changes count as made by a
	// person rather than a controller, and so are undone.
	Managers []string
}

// A Plan describes how to return objects to an earlier time, called the target time. It has a step for each object that
// has changed since then.
type Plan struct {
	Config
	// Steps is complete and sorted only after Resolve has returned.
	Steps []*Step

	byRef map[Ref]*Step
	// ownersByUID maps a deleted object's UID to its owner references. It covers only objects that a controller will
	// recreate.
	ownersByUID map[types.UID][]metav1.OwnerReference
	// releases holds the Helm releases that got a new revision after the undo's target time.
	releases map[string]bool
	// deleting lists the namespaces and CustomResourceDefinitions whose deletion is under way.
	deleting []Ref
	// autoscaled has an entry for each workload that an autoscaler controls. The value is true if the autoscaler has
	// scaled it to 0.
	autoscaled map[scaleTarget]bool
}

// NewPlan returns an empty plan.
func NewPlan(cfg Config) *Plan {
	return &Plan{
		Config: cfg, byRef: map[Ref]*Step{}, ownersByUID: map[types.UID][]metav1.OwnerReference{},
		releases: map[string]bool{}, autoscaled: map[scaleTarget]bool{},
	}
}

// Count returns the number of steps with one of the actions.
func (p *Plan) Count(actions ...Action) (n int) {
	for _, s := range p.Steps {
		if slices.Contains(actions, s.Action) {
			n++
		}
	}
	return n
}

// IsEmpty reports whether the plan has nothing to show the user.
func (p *Plan) IsEmpty() bool {
	return !slices.ContainsFunc(p.Steps, func(s *Step) bool { return s.Action != Follow || s.specificity != ByScope })
}

// Add adds a step for a changed object, if it needs one. The step's action is provisional until [Plan.Resolve].
func (p *Plan) Add(c *Change, specificity Specificity) {
	s := &Step{Ref: c.Ref, specificity: specificity}
	if c.Existed {
		p.chooseAction(s, c)
	} else {
		p.chooseActionForNew(s, c)
	}
	if obj := cmp.Or(s.old, s.newest); obj != nil {
		s.Resource.Group = obj.GroupVersionKind().Group
	}
	// Record the owners of this deleted object. The plan uses them to trace a PersistentVolumeClaim back to the
	// workload that would recreate it. Skip pods and one-off objects such as Jobs, because their claims hold only
	// scratch data.
	if s.Action == Follow && c.Deleted && kindOf(s.old) != kindPod && hazardOf(s.old, nil) != &runsOnce {
		p.ownersByUID[s.old.GetUID()] = s.old.GetOwnerReferences()
	}
	if !s.Writes() {
		// Free the decoded objects. In a large cluster, most steps write nothing.
		s.old, s.newest = nil, nil
	}
	if s.Action != same && p.byRef[s.Ref] == nil {
		p.insert(s)
	}
}

func (p *Plan) insert(s *Step) {
	p.Steps, p.byRef[s.Ref] = append(p.Steps, s), s
}

// chooseActionForNew chooses the action for an object that did not exist at the undo's target time.
func (p *Plan) chooseActionForNew(s *Step, c *Change) {
	s.Action = same
	if s.specificity == ByName {
		s.skip(Refuse, "it did not exist at that moment")
	}
	if c.Deleted || s.specificity == ByName {
		return
	}
	if s.newest, _ = objects.Decode(c.Last); s.newest == nil {
		return
	}
	if release := helmRelease(s.newest); release != "" {
		p.releases[release] = true
	}
	if p.Selector.Matches(labels.Set(s.newest.GetLabels())) && !objects.IsAutoCreated(s.newest) && p.owners(s.newest).isDeclared(s.newest) {
		s.skip(Leave, "it was created after the target time, and undo never deletes objects")
	}
}

// chooseAction chooses the action for an object that existed at the undo's target time.
func (p *Plan) chooseAction(s *Step, c *Change) {
	if c.Was == nil {
		s.skip(Refuse, "the history has no version of this object at the requested time; see --history-retention")
		return
	}
	var unreadable error
	s.old, unreadable = objects.Decode(c.Was)
	switch {
	case !c.Deleted && slices.Equal(c.Was, c.Last),
		s.specificity != ByName && errors.Is(unreadable, objects.ErrNoObject),
		s.old != nil && (s.old.GetName() == "" || !p.Selector.Matches(labels.Set(s.old.GetLabels()))):
		s.Action = same
		return
	case s.old == nil:
		s.skip(Refuse, unreadable.Error())
		return
	}
	// Check whether the old and the newest version can be compared. They must have the same apiVersion, and decoding
	// must have dropped the same fields from both. Otherwise assume that the object has changed, and plan the restore
	// from the old version alone.
	is, err := objects.Decode(c.Last)
	losses := objects.Losses(c.Was)
	alike := err == nil && is.GetAPIVersion() == s.old.GetAPIVersion() && slices.Equal(losses, objects.Losses(c.Last))
	if s.Action, s.newest = Update, is; !alike {
		s.newest = s.old
	}
	if c.Deleted {
		s.Action, is = Create, nil
	}
	settled := alike && !c.Deleted && (is.GetDeletionTimestamp() == nil || s.old.GetDeletionTimestamp() != nil)
	if settled && equal(manifest(s.old), manifest(is)) {
		s.Action = same
		return
	}
	if p.applyRules(s, is); s.Writes() && settled {
		p.prepareUpdate(s)
	}
	switch {
	case !s.Writes():
	case unreadable != nil:
		s.skip(Refuse, unreadable.Error())
	case len(losses) > 0:
		s.skip(Refuse, "part of the object would be lost: "+losses[0].Reason)
	}
}

// applyRules decides whether the object of s should be restored, and marks s as skipped if not. It skips objects that a
// controller wrote, and objects that a [rule] excludes, such as Jobs. The user can override most of these decisions by
// naming the object on the command line.
//
// current is nil for a deleted object.
func (p *Plan) applyRules(s *Step, current *unstructured.Unstructured) {
	r := ruleFor(s.old, current)
	if r == nil && hasRun(s.newest) {
		r = &runsOnce
	}
	switch {
	case r == nil:
	case s.specificity >= r.override:
		s.Risk = cmp.Or(hazardOf(s.old, current), r).risk
	case s.specificity == ByName:
		s.skip(Refuse, r.reason)
	case r != &made:
		s.skip(Leave, r.advice())
	default:
		s.skip(Follow, r.reason)
		if by := metav1.GetControllerOf(s.old); by != nil {
			s.Reason = fmt.Sprintf("%s %s controls it", by.Kind, by.Name)
		}
	}
	if !s.Writes() || s.specificity == ByName {
		return
	}
	by, kind := p.owners(s.old), kindOf(s.old)
	switch {
	case by.isDeclared(s.old), current != nil && p.owners(current).hasPerson(), current != nil && by.hasPerson():
	case kind == kindClaim && strings.HasPrefix(by.field("spec", "accessModes").names(false), "kube-controller-manager"): // A StatefulSet created the claim.
	case kind == kindNamespace, kind == kindDefinition, kind == kindClaim:
		s.onDemand = true
	default:
		s.skip(Leave, undeclaredReason(by))
	}
}

func undeclaredReason(by owners) string {
	return fmt.Sprintf("written by %s; to include this object, pass it as an argument or use --managers", by.names(false))
}

func (p *Plan) owners(obj *unstructured.Unstructured) owners { return ownersOf(obj, p.Managers) }

// setDesiredManifest sets s.After and s.Reason. It returns the fields that will keep their current values.
func (p *Plan) setDesiredManifest(s *Step) (kept []string) {
	was, is, by := manifest(s.old), manifest(s.newest), p.owners(s.old)
	s.After = was
	// Keep the current values of controller-owned fields, unless the user asked for this object by name. For a Node,
	// always keep them, because many controllers store state there.
	if s.specificity != ByName || kindOf(was) == "Node" {
		var m merger
		merged := m.mergeMaps("", field{was.Object, true, by}, field{is.Object, true, p.owners(s.newest)})
		fields, _ := merged.value.(map[string]any)
		s.After, kept = &unstructured.Unstructured{Object: fields}, m.keptFields
	}
	switch n := replicasOf(is); {
	case (n > 0 || p.autoscaled[asTarget(s.newest)]) && n != replicasOf(s.After) && p.isAutoscaled(s.newest):
		copyField(s.After, is, "spec", "replicas")
		kept = append(kept, "spec.replicas (managed by an autoscaler)")
	case n == 0 && len(p.owners(s.newest).field("spec", "replicas")) == 0:
		// The workload was scaled to 0, and no field manager shows who did it. Autoscalers rarely scale to 0, so treat
		// this as a person's change and undo it.
		copyField(s.After, was, "spec", "replicas")
		kept = slices.DeleteFunc(kept, func(field string) bool { return strings.HasPrefix(field, "spec.replicas ") })
	}
	if s.Resource == volumes && isRetained(is) && !isRetained(s.After) {
		copyField(s.After, is, "spec", "persistentVolumeReclaimPolicy")
		kept = append(kept, "the reclaim policy (the old one would erase the disk)")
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
	return kept
}

// prepareUpdate sets the manifests of a step that changes an existing object.
func (p *Plan) prepareUpdate(s *Step) {
	kept := p.setDesiredManifest(s)
	s.Before = manifest(s.newest)
	if kindOf(s.old) == kindClaim {
		isGrowing, err := s.keepVolumeBinding()
		if err != nil {
			s.refuse(err)
			return
		}
		if isGrowing {
			kept = append(kept, "the size (its pending expansion can be reduced, but not cancelled)")
		}
	}
	switch differs := !equal(s.Before, s.After); {
	case differs && len(kept) > 0:
		s.Reason += "; keeps " + summarize(kept)
	case differs:
	case len(kept) > 0:
		s.skip(Leave, "it differs only in fields that are not restored: "+summarize(kept))
	default:
		s.Action = same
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
	return kindOf(s.newest) == kindStatefulSet && ready < pods && text(s.newest, "spec", "podManagementPolicy") != "Parallel" &&
		!reflect.DeepEqual(nested(s.Before, "spec", "template"), nested(s.After, "spec", "template"))
}

// prepareCreation sets the manifest that recreates a deleted object.
func (p *Plan) prepareCreation(s *Step) {
	s.Action, s.Before = Create, nil
	if kept := p.setDesiredManifest(s); len(kept) > 0 {
		s.Reason += "; keeps " + summarize(kept)
	}
	by := p.owners(s.old)
	forCreation(s.After, s.old, by)
	if s.specificity != ByName && by.isDeclared(s.old) {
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
