package undo

import (
	"cmp"
	"errors"
	"slices"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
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
	// Old holds the object's stored value at the undo's target time. It is nil if the history lacks that value.
	Old []byte
	// Last is the newest stored value. Deleted is set if the object was deleted afterwards.
	Last    []byte
	Deleted bool
	// Intermediate holds the stored values from the target time up to, but not including, [Change.Last]. It is set only
	// for PersistentVolumes.
	Intermediate [][]byte
	// HasGap is set if versions may be missing right after [Change.Old], because that comes from a backup.
	HasGap bool
	// WasUndone is set if an undo has written the object since the target time.
	WasUndone bool
}

// Config holds the dependencies and settings of a plan.
type Config struct {
	Client dynamic.Interface
	// Volumes iterates over the PersistentVolumes that have changed since the target time.
	Volumes func(func(*Change)) error
	// Claims does the same for the PersistentVolumeClaims of a namespace.
	Claims func(namespace string, fn func(*Change)) error
	// Selector filters the objects by the labels that they had at the undo's target time. If an object did not exist
	// then, its newest labels are used.
	Selector labels.Selector
	// Managers holds patterns for the names of additional field managers that act for people, as kubectl does. Their
	// changes are undone, unlike the changes of controllers.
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

// Count returns the number of steps that have one of the given actions.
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
	s := &Step{Ref: c.Ref, WasUndone: c.WasUndone, specificity: specificity, isDeleted: c.Existed && c.Deleted}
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
	if s.Action == Follow && c.Deleted && kindOf(s.old) != kindPod && hazardOf(s.old, nil) != &ruleRunsOnce {
		p.ownersByUID[s.old.GetUID()] = s.old.GetOwnerReferences()
	}
	if !s.Writes() {
		// Free the decoded objects. In a large cluster, most steps write nothing.
		s.old = nil
		s.newest = nil
	}
	// The user may name an unchanged volume, to vouch for its disk.
	if (s.Action != unchanged || (specificity == ByName && s.Resource == volumes)) && p.byRef[s.Ref] == nil {
		p.insert(s)
	}
}

func (p *Plan) insert(s *Step) {
	p.Steps = append(p.Steps, s)
	p.byRef[s.Ref] = s
}

// chooseActionForNew chooses the action for an object that did not exist at the undo's target time.
func (p *Plan) chooseActionForNew(s *Step, c *Change) {
	s.Action = unchanged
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
	if p.Selector.Matches(labels.Set(s.newest.GetLabels())) && !objects.IsAutoCreated(s.newest) && p.owners(s.newest).isWrittenByPerson(s.newest) {
		s.skip(Leave, "it was created after the target time, and undo never deletes objects")
	}
}

// chooseAction chooses the action for an object that existed at the undo's target time.
func (p *Plan) chooseAction(s *Step, c *Change) {
	if c.Old == nil {
		s.skip(Refuse, "the history has no version of this object at the requested time; see --history-retention")
		return
	}
	var unreadable error
	s.old, unreadable = objects.Decode(c.Old)
	switch {
	case !c.Deleted && slices.Equal(c.Old, c.Last),
		s.specificity != ByName && errors.Is(unreadable, objects.ErrNotObject),
		s.old != nil && (s.old.GetName() == "" || !p.Selector.Matches(labels.Set(s.old.GetLabels()))):
		s.Action = unchanged
		return
	case s.old == nil:
		s.Encrypted = objects.IsEncrypted(c.Old) || (c.Deleted && errors.As(unreadable, new(*objects.EncryptedError)))
		s.skip(Refuse, unreadable.Error())
		return
	}
	// Check whether the old and the newest version can be compared. They must have the same apiVersion, and decoding
	// must have dropped the same fields from both. Otherwise assume that the object has changed, and plan the restore
	// from the old version alone.
	current, err := objects.Decode(c.Last)
	losses := objects.Losses(c.Old)
	sameSchema := err == nil && current.GetAPIVersion() == s.old.GetAPIVersion() && slices.Equal(losses, objects.Losses(c.Last))
	s.Action = Update
	s.newest = current
	if !sameSchema {
		s.newest = s.old
	}
	if c.Deleted {
		s.Action = Create
		current = nil
	}
	isComparable := sameSchema && !c.Deleted && (current.GetDeletionTimestamp() == nil || s.old.GetDeletionTimestamp() != nil)
	if isComparable && equal(manifest(s.old), manifest(current)) {
		s.Action = unchanged
		return
	}
	p.applyRules(s, current)
	if s.Writes() && isComparable {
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

// writeSteps returns the steps that create or update an object.
func (p *Plan) writeSteps() []*Step {
	return slices.DeleteFunc(slices.Clone(p.Steps), func(s *Step) bool { return !s.Writes() })
}
