package undo

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/client-go/kubernetes/scheme"
	"k8s.io/client-go/util/retry"
)

var errTerminating = errors.New("the object is still being deleted; try again after the deletion has finished")

// Resolve checks the planned steps against the live cluster, and adjusts them. It changes nothing in the cluster.
func (p *Plan) Resolve(ctx context.Context, progress func(done, total int)) error {
	p.leaveHelmRecords()
	if err := p.findAutoscalers(ctx); err != nil {
		return err
	}
	parents := []*Step{}
	others := []*Step{}
	for _, s := range p.writeSteps() {
		if s.Resource == namespaces || s.Resource == crdResource {
			parents = append(parents, s)
		} else {
			others = append(others, s)
		}
	}
	done := 0
	total := len(parents) + len(others)
	report := func(s *Step, err error) {
		if err != nil {
			s.refuse(err)
		}
		if errors.Is(err, errTerminating) && (s.Resource == namespaces || s.Resource == crdResource) {
			p.deleting = append(p.deleting, s.Ref)
		}
		done++
		progress(done, total)
	}
	inParallel(ctx, parents, p.resolve, report)
	if err := p.findParents(ctx, others); err != nil {
		return err
	}
	inParallel(ctx, others, p.resolve, report)
	p.linkSettings()
	p.guardCustomResources()
	if err := p.resolveClaims(ctx); err != nil {
		return err
	}
	p.finish()
	return ctx.Err()
}

// finish adds warnings about irreversible effects, skips the steps that proved unnecessary, and sorts the plan.
func (p *Plan) finish() {
	for _, s := range p.writeSteps() {
		s.addRisk(riskOf(s.Before, s.After))
		for _, need := range s.needs {
			need.onDemand = false
		}
	}
	// Skip the optional steps that no other step needs, such as creating a namespace that would stay empty.
	for _, s := range p.writeSteps() {
		if s.onDemand {
			s.skip(Leave, controllerWrittenReason(p.owners(s.old)))
		}
	}
	p.Steps = slices.DeleteFunc(p.Steps, func(s *Step) bool { return s.Action == unchanged })
	maps.DeleteFunc(p.byRef, func(_ Ref, s *Step) bool { return s.Action == unchanged })
	slices.SortFunc(p.Steps, func(a, b *Step) int {
		return cmp.Or(cmp.Compare(a.Action, b.Action), cmp.Compare(a.Namespace, b.Namespace),
			cmp.Compare(a.Resource.Resource, b.Resource.Resource), cmp.Compare(a.Name, b.Name))
	})
}

// leaveHelmRecords skips the Helm release records that are unsafe to restore. Restoring the record of an unfinished
// operation would block Helm. Setting a superseded record back to "deployed" could leave the release with two deployed
// revisions.
func (p *Plan) leaveHelmRecords() {
	for _, s := range p.writeSteps() {
		release := helmRelease(s.old)
		if release != "" && s.specificity != ByName && matchesAny([]string{"pending-*", "uninstalling"}, s.old.GetLabels()["status"]) {
			p.releases[release] = p.releases[release] || s.Action == Update
			s.skip(Leave, "a Helm operation on this release revision was in progress at that moment")
		}
	}
	for _, s := range p.writeSteps() {
		if release := helmRelease(s.old); p.releases[release] && s.specificity != ByName {
			s.skip(Leave, "Helm has recorded a later revision")
			if labels := s.old.GetLabels(); labels["status"] == "deployed" {
				s.Reason += fmt.Sprintf("; run \"helm rollback %s %s\" to bring Helm's release records up to date", release, labels["version"])
			}
		}
	}
}

// resolve works out the manifest that s will write. For an update, it reads the live object and tests the change with a
// dry run.
func (p *Plan) resolve(ctx context.Context, s *Step) error {
	if s.Action == Create {
		p.prepareCreation(s)
		if s.Resource == volumes {
			return p.rebindSurvivingClaim(ctx, s)
		}
	}
	if s.Action != Update {
		return nil
	}
	client := p.clientFor(s)
	// Retry on conflicts, because controllers keep writing the object.
	return retry.RetryOnConflict(conflictBackoff, func() error {
		current, err := client.Get(ctx, s.Name, metav1.GetOptions{})
		switch {
		case apierrors.IsNotFound(err) && !strings.Contains(err.Error(), strconv.Quote(s.Name)): // The API version is not served.
			return fmt.Errorf("kube-apiserver does not serve the stored object's API version, %s", s.old.GetAPIVersion())
		case apierrors.IsNotFound(err):
			return errTerminating
		case err != nil:
			return err
		case current.GetDeletionTimestamp() != nil && deletionStatus(current) != "":
			return fmt.Errorf("%w (deletion status: %s)", errTerminating, deletionStatus(current))
		case current.GetDeletionTimestamp() != nil:
			return errTerminating
		}
		s.newest = current
		p.prepareUpdate(s)
		if !s.Writes() || s.awaitsCRD() {
			return nil
		}
		// A dry run fills in default values, and shows whether kube-apiserver accepts the update.
		result, err := client.Update(ctx, withChanges(current, s.Before, s.After), updateOptions(metav1.DryRunAll))
		if err != nil {
			return err
		}
		if s.After = manifest(result); equal(s.Before, s.After) {
			s.skip(Leave, "the update would change nothing after kube-apiserver applies defaults and admission control")
		}
		return nil
	})
}

// awaitsCRD reports whether the step must wait until its object's CustomResourceDefinition is written.
func (s *Step) awaitsCRD() bool {
	return slices.ContainsFunc(s.needs, func(need *Step) bool { return need.Resource == crdResource })
}

// findParents checks the parents of each step's object: its namespace and, for a custom resource, its CRD. If the plan
// restores a parent, the step is made to wait for that parent. If a parent is missing and will not be restored, the
// creation of the object is refused.
func (p *Plan) findParents(ctx context.Context, steps []*Step) error {
	live := map[Ref]*unstructured.Unstructured{}
	for _, s := range steps {
		for _, ref := range s.parents() {
			if parent := p.byRef[ref]; parent != nil && (parent.Action == Create || (parent.Action == Update && ref.Resource == crdResource)) {
				s.needs = append(s.needs, parent)
				continue
			}
			if s.Action != Create {
				continue
			}
			if _, known := live[ref]; !known {
				obj, err := p.get(ctx, ref)
				// The user may lack permission to read the namespace or CRD. In that case, assume that it exists.
				if apierrors.IsForbidden(err) {
					obj = &unstructured.Unstructured{}
					err = nil
				}
				if err != nil {
					return err
				}
				live[ref] = obj
			}
			p.checkParent(s, ref, live[ref])
		}
	}
	return nil
}

// parents returns the objects that must exist before the step's object.
func (s *Step) parents() (refs []Ref) {
	if s.Namespace != "" {
		refs = append(refs, Ref{Resource: namespaces, Name: s.Namespace})
	}
	if group := s.Resource.Group; !scheme.Scheme.IsGroupRegistered(group) && group != "apiregistration.k8s.io" {
		refs = append(refs, Ref{Resource: crdResource, Name: s.Resource.String()})
	}
	return refs
}

// checkParent refuses to create an object if its parent (its namespace or CRD) is gone or is being deleted. liveParent
// is nil if the parent is gone.
func (p *Plan) checkParent(s *Step, ref Ref, liveParent *unstructured.Unstructured) {
	switch {
	case liveParent == nil:
		s.skip(Refuse, fmt.Sprintf("%s no longer exists; restore it first", ref))
	case liveParent.GetDeletionTimestamp() != nil:
		p.deleting = append(p.deleting, ref)
		s.skip(Refuse, fmt.Sprintf("%s is being deleted", ref))
	case ref.Resource != namespaces || !liveParent.GetCreationTimestamp().After(s.old.GetCreationTimestamp().Time):
	case !isCreatedByUndo(liveParent):
		s.addRisk("its namespace was recreated, so users of the new namespace can read this object")
	case s.Resource == claims:
		// An earlier undo recreated the namespace, but stopped before it reached this PersistentVolumeClaim. Claims are
		// normally restored with their namespace, so restore this one now, even if no other object needs it.
		s.onDemand = false
	}
}
