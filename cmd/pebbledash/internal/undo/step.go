package undo

import (
	"strings"

	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"
)

// Action is a plan's decision for one object.
type Action int

// Actions, in the order in which a plan lists them.
const (
	Create Action = iota
	Update
	// Refuse means that the object should be restored but cannot be.
	Refuse
	// Leave means that the object differs but is deliberately not restored.
	Leave
	// Follow means that the object is not written, because its controller will update it.
	Follow
	// unchanged means that there is nothing to restore. The plan omits the object.
	unchanged
)

// String returns the word that the printed plan uses for the action.
func (a Action) String() string {
	return [...]string{Create: "create", Update: "change", Refuse: "refuse", Leave: "leave", Follow: "leave", unchanged: "leave"}[a]
}

// Ref names an object.
type Ref struct {
	Resource        schema.GroupResource
	Namespace, Name string
}

// String formats r as kubectl arguments.
func (r Ref) String() string {
	name := strings.TrimPrefix(r.Resource.String()+"/"+r.Name, "/")
	if r.Namespace != "" {
		name += " -n " + r.Namespace
	}
	return name
}

// A Step describes what a plan does with one object.
type Step struct {
	Ref
	Action Action
	// Reason explains why the object is included or skipped.
	Reason string
	// Risk is the irreversible effect of the step, or "".
	Risk string
	// Urgent is set on a refused step if the user must act at once to avoid losing data. Reason says what to do.
	Urgent bool
	// Encrypted is set if the step is refused because kube-apiserver has encrypted the object.
	Encrypted bool
	// WasUndone is [Change.WasUndone].
	WasUndone bool
	// Before and After are the object's manifests before and after the write. Before is nil for a creation. Both are
	// nil if the step writes nothing.
	Before, After *unstructured.Unstructured

	specificity Specificity
	// old is the version that the object had at the undo's target time.
	old *unstructured.Unstructured
	// newest is the object's last known version, even if the object has since been deleted.
	newest *unstructured.Unstructured
	// isDeleted is set if the object existed at the target time, and is gone now.
	isDeleted bool
	// onDemand marks an optional step, which runs only if another restored object needs this step's object. The flag is
	// used for namespaces, CRDs and PersistentVolumeClaims.
	onDemand bool
	// needs lists the steps that must succeed before this step runs.
	needs []*Step
	// reserves is set if the step reserves a PersistentVolume for a recreated claim.
	reserves bool
	// keepsVolume is set if the step's PersistentVolumeClaim has not switched volumes in the period being undone.
	keepsVolume bool
	// refusal is the error passed to [Step.refuse], or nil if that method was not called.
	refusal error
	failed  bool
}

// Writes reports whether the step creates or changes its object.
func (s *Step) Writes() bool { return s.Action == Create || s.Action == Update }

// skip turns s into a step that writes nothing.
func (s *Step) skip(action Action, reason string) {
	s.Action = action
	s.Reason = reason
	s.Risk = ""
	s.Before = nil
	s.After = nil
}

func (s *Step) refuse(err error) {
	s.refusal = err
	s.skip(Refuse, err.Error())
}

// guardedFields returns the fields of the live object that must not change between planning and writing.
func (s *Step) guardedFields(live *unstructured.Unstructured) *unstructured.Unstructured {
	m := manifest(live)
	if s.reserves {
		copyField(m, live, "spec", "claimRef")
	}
	return m
}

// addRisk appends a text to s.Risk, unless the text is empty or already there.
func (s *Step) addRisk(risk string) {
	if s.Risk == "" {
		s.Risk = risk
	} else if !strings.Contains(s.Risk, risk) {
		s.Risk += "; " + risk
	}
}
