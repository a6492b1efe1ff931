package undo

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"

	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/validation"
)

// claimUsers maps each PersistentVolumeClaim to the steps that write an object which uses it.
type claimUsers struct {
	// mounting maps each claim to the workloads that mount it.
	mounting map[Ref][]*Step
	// The field "sets" maps a claim's name, without the trailing pod ordinal, to the StatefulSet that creates the
	// claim.
	sets map[Ref][]*Step
	// created maps the old UID of a deleted object to the step that recreates it.
	created map[types.UID][]*Step
}

func (p *Plan) claimUsers() claimUsers {
	u := claimUsers{map[Ref][]*Step{}, map[Ref][]*Step{}, map[types.UID][]*Step{}}
	for _, s := range p.writing() {
		if s.Action == Create {
			u.created[s.was.GetUID()] = []*Step{s}
		}
		for _, path := range []string{"spec.volumes", "spec.template.spec.volumes", "spec.jobTemplate.spec.template.spec.volumes"} {
			for _, volume := range itemsAt(s.After, strings.Split(path, ".")...) {
				ref := Ref{claims, s.Namespace, text(volume, "persistentVolumeClaim", "claimName")}
				u.mounting[ref] = append(u.mounting[ref], s)
			}
		}
		for _, template := range itemsAt(s.After, "spec", "volumeClaimTemplates") {
			u.sets[Ref{claims, s.Namespace, template.GetName() + "-" + s.Name + "-"}] = []*Step{s}
			if s.grows() && (s.naming != ByScope || !p.Selector.Empty()) { // The selection may exclude the claims.
				s.Risk = "it replaces any missing claims with new, empty ones"
			}
		}
	}
	return u
}

func (s *Step) grows() bool { return s.Action == Create || replicasOf(s.After) > replicasOf(s.Before) }

// makers returns the steps whose objects would replace a missing claim with an empty one: the claim's StatefulSet,
// or the custom resource that controls the claim.
func (u claimUsers) makers(claim *Step) []*Step {
	makers := u.sets[Ref{claims, claim.Namespace, strings.TrimRight(claim.Name, "0123456789")}]
	if claim.was != nil && len(makers) == 0 {
		if owner := metav1.GetControllerOf(claim.was); owner != nil {
			return u.created[owner.UID]
		}
	}
	return makers
}

// resolveClaims pairs each claim that the plan creates with its volume, or refuses the claim. An unpaired claim
// could bind to any free volume, including one that holds another claim's data.
func (p *Plan) resolveClaims(ctx context.Context) {
	past, users := sync.OnceValues(p.readVolumes), p.claimUsers()
	for _, s := range slices.Clone(p.Steps) {
		if s.Resource != claims {
			continue
		}
		makers := users.makers(s)
		all := slices.Concat(makers, users.mounting[s.Ref])
		// A claim that is marked onDemand is restored only if the plan also restores its namespace or a workload
		// that uses it.
		if s.onDemand = s.onDemand && len(all)+len(s.needs) == 0; s.onDemand && s.Writes() {
			continue
		}
		if s.Action == Create {
			p.bindOrRefuse(ctx, s, past)
		}
		if errors.Is(s.refusal, errLeaving) {
			p.protect(ctx, s, all)
		}
		for _, maker := range makers {
			switch {
			case !maker.Writes() || !maker.grows():
			case s.Action == Create:
				maker.needs = append(maker.needs, s)
			case s.Action != Refuse || s.bound:
			case errors.Is(s.refusal, errDiskErased) || maker.naming == ByName:
				maker.Risk = "it makes new claims, without the old data"
			default:
				maker.skip(Refuse, fmt.Sprintf("it would start without the data of claim %s; name it to include it", s.Name))
			}
		}
	}
}

func (p *Plan) bindOrRefuse(ctx context.Context, s *Step, past func() (pastVolumes, error)) {
	switch err := p.bind(ctx, s, past); {
	case err == nil:
	case !errors.Is(err, errDiskErased) && !errors.Is(err, errDiskUnknown):
		s.refuse(err)
	case s.naming == ByName:
		unstructured.RemoveNestedField(s.After.Object, "spec", "volumeName")
		s.Reason, s.Risk = err.Error(), "the claim gets another volume, without its data"
	default:
		s.refuse(fmt.Errorf("%w; to get a new, empty volume, pass only the claim as an argument; if the disk still exists, pass both the claim and the volume", err))
	}
}

// protect handles a claim that is being deleted, and warns if the deletion will erase the claim's disk. The deletion
// cannot finish while running pods use the claim, so protect also refuses the steps that would replace those pods.
func (p *Plan) protect(ctx context.Context, claim *Step, users []*Step) {
	name := text(claim.is, "spec", "volumeName")
	if len(validation.IsDNS1123Subdomain(name)) > 0 { // The claim has no volume, or the name is unsafe in the command below.
		return
	}
	if volume, err := p.get(ctx, Ref{Resource: volumes, Name: name}); err == nil && (volume == nil || isRetained(volume)) {
		return
	}
	claim.Urgent = true
	claim.Reason = "it is being deleted, and its disk will be erased when its pods end; to save the data run now: " +
		fmt.Sprintf(`kubectl patch pv %s -p '{"spec":{"persistentVolumeReclaimPolicy":"Retain"}}'`, name)
	for _, s := range users {
		if s.Action == Update {
			s.skip(Refuse, fmt.Sprintf("its running pods keep the disk of claim %s from being erased", claim.Name))
		}
	}
}

// keepBond keeps the current volume and size of an existing claim, because neither can be reverted.
func (s *Step) keepBond() error {
	was, is := text(s.was, "spec", "volumeName"), text(s.is, "spec", "volumeName")
	if s.bound = was == "" || was == is; !s.bound {
		return fmt.Errorf("a new claim has its name, and is not bound to volume %s; stop its workload and delete the new claim first", was)
	}
	copyField(s.After, s.is, "spec", "volumeName")
	size := []string{"spec", "resources", "requests", "storage"}
	wanted, _ := resource.ParseQuantity(text(s.After, size...)) // A missing size counts as 0.
	capacity, _ := resource.ParseQuantity(text(s.is, "status", "capacity", "storage"))
	if wanted.Cmp(capacity) < 0 {
		copyField(s.After, s.is, size...)
	}
	return nil
}
