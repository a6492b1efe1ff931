package undo

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/validation"
)

// These warnings tell the user that a restored workload, such as a StatefulSet, may or will start with empty volumes.
const (
	riskMaybeEmptyClaims = "if any of its volume claims are missing, the StatefulSet creates new, empty ones"
	riskEmptyClaims      = "it will create new volume claims, without the old data"
)

// claimUsers is an index for finding the plan's steps that use or create a given PersistentVolumeClaim.
type claimUsers struct {
	// workloads maps each claim to the workloads that mount it.
	workloads map[Ref][]*Step
	// statefulSets maps a prefix of claim names to the StatefulSets that create those claims. For the claims data-web-0
	// and data-web-1, the prefix is "data-web-".
	statefulSets map[Ref][]*Step
	// byOldUID indexes the steps that recreate deleted objects. The key is the object's UID before the deletion.
	byOldUID map[types.UID][]*Step
	plan     *Plan
}

func (p *Plan) claimUsers() claimUsers {
	u := claimUsers{map[Ref][]*Step{}, map[Ref][]*Step{}, map[types.UID][]*Step{}, p}
	for _, s := range p.writeSteps() {
		if s.Action == Create {
			u.byOldUID[s.old.GetUID()] = []*Step{s}
		}
		for _, path := range []string{"spec.volumes", "spec.template.spec.volumes", "spec.jobTemplate.spec.template.spec.volumes"} {
			for _, volume := range itemsAt(s.After, strings.Split(path, ".")...) {
				ref := Ref{claims, s.Namespace, nestedString(volume, "persistentVolumeClaim", "claimName")}
				u.workloads[ref] = append(u.workloads[ref], s)
			}
		}
		for _, template := range itemsAt(s.After, "spec", "volumeClaimTemplates") {
			u.statefulSets[Ref{claims, s.Namespace, template.GetName() + "-" + s.Name + "-"}] = []*Step{s}
			// If the user restores only part of the namespace, the plan might not include the StatefulSet's
			// PersistentVolumeClaims. So warn that new pods might get empty volumes.
			if s.addsReplicas() && (s.specificity != ByScope || !p.Selector.Empty()) {
				s.addRisk(riskMaybeEmptyClaims)
			}
		}
	}
	return u
}

func (s *Step) addsReplicas() bool {
	return s.Action == Create || replicasOf(s.After) > replicasOf(s.Before)
}

// recreators returns the steps for the objects that would automatically recreate a missing PersistentVolumeClaim. It
// looks first for the claim's StatefulSet. If there is none, it looks for the claim's direct and indirect owners.
func (u claimUsers) recreators(claim *Step) []*Step {
	recreators := u.statefulSets[Ref{claims, claim.Namespace, strings.TrimRight(claim.Name, "0123456789")}]
	if claim.old == nil || len(recreators) > 0 {
		return recreators
	}
	seen := map[types.UID]bool{}
	for owners := claim.old.GetOwnerReferences(); len(owners) > 0; owners = owners[1:] {
		if uid := owners[0].UID; !seen[uid] {
			seen[uid] = true
			recreators = append(recreators, u.byOldUID[uid]...)
			owners = append(owners, u.plan.ownersByUID[uid]...)
		}
	}
	return recreators
}

// resolveClaims finds the old volume of each PersistentVolumeClaim that the plan wants to recreate. If that volume is
// unavailable, the claim is refused, because it could bind to a volume with someone else's data.
//
// The user can override the refusal by naming the claim on the command line, but only if the old volume no longer
// exists.
func (p *Plan) resolveClaims(ctx context.Context) error {
	past := sync.OnceValues(p.readVolumes)
	users := p.claimUsers()
	for _, s := range slices.Clone(p.Steps) {
		if s.Resource != claims {
			continue
		}
		recreators := users.recreators(s)
		all := slices.Concat(recreators, users.workloads[s.Ref])
		// An optional claim (s.onDemand) becomes required if the plan restores either the claim's namespace or a
		// workload that uses the claim. Skip a claim that stays optional.
		if s.onDemand = s.onDemand && len(all)+len(s.needs) == 0; s.onDemand && s.Writes() {
			continue
		}
		if s.Action == Create {
			p.bindOrRefuse(ctx, s, past)
		}
		if errors.Is(s.refusal, errTerminating) {
			p.guardDeletingClaim(ctx, s, all)
		}
		for _, recreator := range recreators {
			switch {
			case !recreator.Writes() || !recreator.addsReplicas():
			case s.Action == Create:
				recreator.needs = append(recreator.needs, s)
			case s.Action != Refuse || s.keepsVolume:
			case errors.Is(s.refusal, errDiskErased) || recreator.specificity == ByName:
				recreator.Risk = strings.Replace(recreator.Risk, riskMaybeEmptyClaims, riskEmptyClaims, 1)
				recreator.addRisk(riskEmptyClaims)
			default:
				recreator.skip(Refuse, fmt.Sprintf("it would start without the data of claim %s; to restore this workload "+
					"anyway, name it on the command line", s.Name))
			}
		}
	}
	return p.guardUnselectedClaims(ctx, users)
}

// guardUnselectedClaims refuses workload updates that could erase the disk of a terminating PersistentVolumeClaim. It
// checks the claims that were not selected for the undo.
//
// Kubernetes keeps a terminating claim only while pods use it. An update can replace those pods, and Kubernetes would
// then delete the claim and perhaps its disk.
func (p *Plan) guardUnselectedClaims(ctx context.Context, users claimUsers) error {
	// Find the workloads that use volume claims, and group their update steps by namespace.
	atRisk := map[string][]*Step{}
	for _, index := range []map[Ref][]*Step{users.workloads, users.statefulSets} {
		for ref, steps := range index {
			for _, s := range steps {
				if ref.Name != "" && s.Action == Update {
					atRisk[ref.Namespace] = append(atRisk[ref.Namespace], s)
				}
			}
		}
	}
	for namespace, updates := range atRisk {
		list, err := p.Client.Resource(claims.WithVersion("v1")).Namespace(namespace).List(ctx, metav1.ListOptions{})
		if apierrors.IsForbidden(err) {
			for _, s := range updates {
				s.addRisk("if one of its volume claims is being deleted, replacing its pods can erase the disk " +
					"(you lack the right to list claims)")
			}
			continue
		}
		if err != nil {
			return fmt.Errorf("cannot list volume claims: %w", err)
		}
		for i, live := range list.Items {
			claim := &Step{Ref: Ref{claims, namespace, live.GetName()}, Action: Refuse, newest: &list.Items[i]}
			planned := p.byRef[claim.Ref]
			all := slices.Concat(users.recreators(claim), users.workloads[claim.Ref])
			if live.GetDeletionTimestamp() == nil || len(all) == 0 || (planned != nil && planned.Urgent) {
				// Skip a claim that is not terminating, that no workload in the plan uses, or that already has a
				// warning.
				continue
			}
			switch p.guardDeletingClaim(ctx, claim, all); {
			case !claim.Urgent:
			case planned == nil:
				p.insert(claim)
			default:
				planned.skip(Refuse, claim.Reason)
				planned.Urgent = true
			}
		}
	}
	return nil
}

func (p *Plan) bindOrRefuse(ctx context.Context, s *Step, past func() (pastVolumes, error)) {
	switch err := p.bind(ctx, s, past); {
	case err == nil:
	case !errors.Is(err, errDiskErased) && !errors.Is(err, errDiskUnknown):
		s.refuse(err)
	case s.specificity == ByName:
		unstructured.RemoveNestedField(s.After.Object, "spec", "volumeName")
		s.Reason = err.Error()
		s.addRisk("the claim gets a different volume, without the old data")
	default:
		s.refuse(fmt.Errorf("%w; to get an empty volume, pass the claim as an argument; "+
			"to reuse the old disk, pass the volume too, and choose a time when the volume existed",
			err))
	}
}

// guardDeletingClaim checks whether a terminating PersistentVolumeClaim is about to lose its disk. If so, it adds an
// urgent warning to the plan, and refuses to update the workloads that use the claim. Restarting their pods would let
// the deletion finish.
func (p *Plan) guardDeletingClaim(ctx context.Context, claim *Step, users []*Step) {
	name := nestedString(claim.newest, "spec", "volumeName")
	// Return if the claim has no valid volume name. This check also makes the name safe for the shell command below.
	if len(validation.IsDNS1123Subdomain(name)) > 0 {
		return
	}
	if volume, err := p.get(ctx, Ref{Resource: volumes, Name: name}); err == nil && (volume == nil || isRetained(volume)) {
		return
	}
	claim.Urgent = true
	claim.Reason = "it is being deleted, and its disk will be erased once its pods terminate; to keep the data, run this now: " +
		fmt.Sprintf(`kubectl patch pv %s -p '{"spec":{"persistentVolumeReclaimPolicy":"Retain"}}'`, name)
	// Refuse to update the workloads that use the claim. An update could stop their pods, and Kubernetes deletes the
	// claim as soon as no pod uses it.
	for _, s := range users {
		if s.Action == Update {
			s.skip(Refuse, fmt.Sprintf("an update would replace its running pods, and the disk of claim %s would then "+
				"be erased", claim.Name))
		}
	}
}

// keepVolumeBinding adjusts the update of a PersistentVolumeClaim so that Kubernetes will accept it. It returns an
// error if the update would switch volumes.
//
// Volumes cannot shrink, so the claim may have to keep its current storage request. In that case, isGrowing reports
// whether the volume is being expanded to the requested size.
func (s *Step) keepVolumeBinding() (isGrowing bool, err error) {
	oldVolume := nestedString(s.old, "spec", "volumeName")
	currentVolume := nestedString(s.newest, "spec", "volumeName")
	if s.keepsVolume = oldVolume == "" || oldVolume == currentVolume; !s.keepsVolume {
		return false, fmt.Errorf("the claim was recreated and no longer uses its old volume %s; to go back to that "+
			"volume, stop the workload that uses the claim, delete the claim, and try again", oldVolume)
	}
	copyField(s.After, s.newest, "spec", "volumeName")
	size := []string{"spec", "resources", "requests", "storage"}
	wanted, _ := resource.ParseQuantity(nestedString(s.After, size...)) // A missing size counts as 0.
	capacity, _ := resource.ParseQuantity(nestedString(s.newest, "status", "capacity", "storage"))
	// Kubernetes lets a claim lower its storage request only to a size above the volume's capacity. So restore the old
	// size only if it exceeds the capacity, and otherwise keep the current request.
	if wanted.Cmp(capacity) > 0 {
		return false, nil
	}
	copyField(s.After, s.newest, size...)
	requested, _ := resource.ParseQuantity(nestedString(s.newest, size...))
	return requested.Cmp(capacity) > 0 && !capacity.IsZero(), nil
}
