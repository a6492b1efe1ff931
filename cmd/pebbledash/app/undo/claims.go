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

// Warnings for a restored workload that creates its own claims. The second applies once a claim is known to be lost.
const (
	riskMaybeEmptyClaims = "if any of its volume claims are missing, the StatefulSet creates new, empty ones"
	riskEmptyClaims      = "it will create new volume claims, without the old data"
)

// claimUsers is an index for finding the plan's steps that use or create a given PersistentVolumeClaim.
type claimUsers struct {
	// workloads maps each claim to the workloads that mount it.
	workloads map[Ref][]*Step
	// statefulSets maps a claim's name without its ordinal, such as "data-web-", to the StatefulSet that creates it.
	statefulSets map[Ref][]*Step
	// byOldUID maps the old UID of a deleted object to the step that recreates it.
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
				ref := Ref{claims, s.Namespace, text(volume, "persistentVolumeClaim", "claimName")}
				u.workloads[ref] = append(u.workloads[ref], s)
			}
		}
		for _, template := range itemsAt(s.After, "spec", "volumeClaimTemplates") {
			u.statefulSets[Ref{claims, s.Namespace, template.GetName() + "-" + s.Name + "-"}] = []*Step{s}
			// A selection by resource, name or label may leave out the StatefulSet's claims.
			if s.grows() && (s.specificity != ByScope || !p.Selector.Empty()) {
				s.addRisk(riskMaybeEmptyClaims)
			}
		}
	}
	return u
}

func (s *Step) grows() bool { return s.Action == Create || replicasOf(s.After) > replicasOf(s.Before) }

// makers returns the steps for the objects that would replace a missing claim with an empty one: its StatefulSet, or
// else its direct and indirect owners.
func (u claimUsers) makers(claim *Step) []*Step {
	makers := u.statefulSets[Ref{claims, claim.Namespace, strings.TrimRight(claim.Name, "0123456789")}]
	if claim.old == nil || len(makers) > 0 {
		return makers
	}
	seen := map[types.UID]bool{}
	for owners := claim.old.GetOwnerReferences(); len(owners) > 0; owners = owners[1:] {
		if uid := owners[0].UID; !seen[uid] {
			seen[uid] = true
			makers, owners = append(makers, u.byOldUID[uid]...), append(owners, u.plan.ownersByUID[uid]...)
		}
	}
	return makers
}

// resolveClaims pairs each recreated claim with its volume, or refuses to recreate it. An unpaired claim could bind to
// any free volume, even one with another claim's data.
func (p *Plan) resolveClaims(ctx context.Context) error {
	past, users := sync.OnceValues(p.readVolumes), p.claimUsers()
	for _, s := range slices.Clone(p.Steps) {
		if s.Resource != claims {
			continue
		}
		makers := users.makers(s)
		all := slices.Concat(makers, users.workloads[s.Ref])
		// Skip an on-demand claim, unless the plan restores its namespace or a workload that uses it.
		if s.onDemand = s.onDemand && len(all)+len(s.needs) == 0; s.onDemand && s.Writes() {
			continue
		}
		if s.Action == Create {
			p.bindOrRefuse(ctx, s, past)
		}
		if errors.Is(s.refusal, errLeaving) {
			p.guardDeletingClaim(ctx, s, all)
		}
		for _, maker := range makers {
			switch {
			case !maker.Writes() || !maker.grows():
			case s.Action == Create:
				maker.needs = append(maker.needs, s)
			case s.Action != Refuse || s.keepsVolume:
			case errors.Is(s.refusal, errDiskErased) || maker.specificity == ByName:
				maker.Risk = strings.Replace(maker.Risk, riskMaybeEmptyClaims, riskEmptyClaims, 1)
				maker.addRisk(riskEmptyClaims)
			default:
				maker.skip(Refuse, fmt.Sprintf("it would start without the data of claim %s; to restore this workload "+
					"anyway, name it on the command line", s.Name))
			}
		}
	}
	return p.guardUnselectedClaims(ctx, users)
}

// guardUnselectedClaims applies [Plan.guardDeletingClaim] to terminating claims that the user did not select. Updating
// a workload that uses such a claim could erase the disk.
func (p *Plan) guardUnselectedClaims(ctx context.Context, users claimUsers) error {
	atRisk := map[string][]*Step{} // atRisk holds the plan's updates of workloads with volume claims, by namespace.
	for _, index := range []map[Ref][]*Step{users.workloads, users.statefulSets} {
		for ref, steps := range index {
			for _, s := range steps {
				if ref.Name != "" && isUpdate(s) {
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
			all := slices.Concat(users.makers(claim), users.workloads[claim.Ref])
			if live.GetDeletionTimestamp() == nil || len(all) == 0 || planned != nil && planned.Urgent {
				continue // The claim is not endangered by the plan, or already has its warning.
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

func isUpdate(s *Step) bool { return s.Action == Update }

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
		s.refuse(fmt.Errorf("%w; to get a new, empty volume, pass the claim as an argument; "+
			"to reuse the old disk, pass both the claim and the volume, and choose a time when the volume existed",
			err))
	}
}

// guardDeletingClaim checks whether a claim's pending deletion will erase its disk. If so, it warns, and refuses to
// update the workloads that use the claim.
func (p *Plan) guardDeletingClaim(ctx context.Context, claim *Step, users []*Step) {
	name := text(claim.newest, "spec", "volumeName")
	// An empty name means that there is no volume. An invalid one is unsafe to print in the shell command below.
	if len(validation.IsDNS1123Subdomain(name)) > 0 {
		return
	}
	if volume, err := p.get(ctx, Ref{Resource: volumes, Name: name}); err == nil && (volume == nil || isRetained(volume)) {
		return
	}
	claim.Urgent = true
	claim.Reason = "it is being deleted, and its disk will be erased once its pods terminate; to keep the data, run this now: " +
		fmt.Sprintf(`kubectl patch pv %s -p '{"spec":{"persistentVolumeReclaimPolicy":"Retain"}}'`, name)
	// The claim survives only while its pods run, and an update could replace them.
	for _, s := range users {
		if isUpdate(s) {
			s.skip(Refuse, fmt.Sprintf("an update would replace its running pods, and the disk of claim %s would then "+
				"be erased", claim.Name))
		}
	}
}

// keepVolumeBinding ensures that s does not switch or shrink a claim's volume. Kubernetes forbids both. isGrowing
// reports whether an irreversible expansion is under way.
func (s *Step) keepVolumeBinding() (isGrowing bool, err error) {
	was, is := text(s.old, "spec", "volumeName"), text(s.newest, "spec", "volumeName")
	if s.keepsVolume = was == "" || was == is; !s.keepsVolume {
		return false, fmt.Errorf("the claim was recreated and no longer uses its old volume %s; to go back to that "+
			"volume, stop the workload that uses the claim, delete the claim, and try again", was)
	}
	copyField(s.After, s.newest, "spec", "volumeName")
	size := []string{"spec", "resources", "requests", "storage"}
	wanted, _ := resource.ParseQuantity(text(s.After, size...)) // A missing size counts as 0.
	capacity, _ := resource.ParseQuantity(text(s.newest, "status", "capacity", "storage"))
	// Kubernetes lets a claim's requested size be lowered only to a value above the volume's current capacity.
	if wanted.Cmp(capacity) > 0 {
		return false, nil
	}
	copyField(s.After, s.newest, size...)
	requested, _ := resource.ParseQuantity(text(s.newest, size...))
	return requested.Cmp(capacity) > 0 && !capacity.IsZero(), nil
}
