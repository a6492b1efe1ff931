package undo

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"github.com/pebbledash/pebbledash/gateway/objects"
)

// These errors describe what may have happened to the disk of a deleted volume.
var (
	errDiskErased  = errors.New("the backing disk has probably been erased")
	errDiskUnknown = errors.New("the backing disk may be gone")
)

// pastVolume is the history of a PersistentVolume since the target time of the undo.
type pastVolume struct {
	// versions are sorted from the oldest to the newest. There is at least one.
	versions []*unstructured.Unstructured
	// hasGap is set if versions may be missing after the first.
	hasGap bool
	// err is set if a version is missing from the history or cannot be decoded without loss.
	err error
}

// pastVolumes holds the PersistentVolumes that have changed since the target time of the undo.
type pastVolumes struct {
	byName map[string]*pastVolume
	// newUsersOfDisk maps a disk to the names of the PersistentVolumes that began using it after the undo's target time.
	// A name may occur several times.
	newUsersOfDisk map[string][]string
}

func (p *Plan) readVolumes() (pastVolumes, error) {
	all := pastVolumes{map[string]*pastVolume{}, map[string][]string{}}
	err := p.Volumes(func(c *Change) {
		v := &pastVolume{hasGap: c.HasGap}
		for _, value := range append(c.Intermediate, c.Last) {
			obj, err := objects.Decode(value)
			if err != nil {
				obj = &unstructured.Unstructured{}
				v.err = err
			} else if losses := objects.Losses(value); len(losses) > 0 {
				v.err = errors.New(losses[0].Reason)
			}
			if v.versions = append(v.versions, obj); !c.Existed || diskOf(obj) != diskOf(v.versions[0]) {
				disk := diskOf(obj)
				all.newUsersOfDisk[disk] = append(all.newUsersOfDisk[disk], c.Name)
			}
		}
		if c.Existed && c.Old == nil {
			v.err = errors.New("the volume's state at the requested time is missing from the history")
		}
		all.byName[c.Name] = v
	})
	return all, err
}

// bind pairs a recreated claim with its former volume. It adds a step that reserves the volume for the claim.
func (p *Plan) bind(ctx context.Context, claim *Step, readPast func() (pastVolumes, error)) error {
	name := cmp.Or(nestedString(claim.old, "spec", "volumeName"), nestedString(claim.newest, "spec", "volumeName"))
	if name == "" {
		claim.Reason += "; it had no volume yet"
		return nil
	}
	ref := Ref{Resource: volumes, Name: name}
	live, err := p.get(ctx, ref)
	if err != nil {
		return fmt.Errorf("cannot check the claim's volume: %w", err)
	}
	// Give up if another client has already recreated the claim. We are about to plan an update of the volume's
	// claimRef, which could take the volume away from that new claim.
	//
	// NB: the volume must be read before this check. If a new claim binds to the volume after the check, our copy of
	// the volume is stale. So the planned update fails, and the new claim keeps the volume.
	restored, err := p.get(ctx, claim.Ref)
	if err != nil {
		return fmt.Errorf("cannot check whether another client has restored the PersistentVolumeClaim: %w", err)
	}
	if restored != nil {
		return errChanged
	}
	past, err := readPast()
	if err != nil {
		return fmt.Errorf("cannot read the history of the claim's volume %s: %w", name, err)
	}
	volume := cmp.Or(p.byRef[ref], &Step{Ref: ref, Action: unchanged})
	last, err := past.check(claim.Ref, name, live, volume.specificity == ByName)
	if err != nil {
		return fmt.Errorf("cannot reuse volume %s: %w", name, err)
	}
	if p.byRef[ref] == nil {
		p.insert(volume)
	}
	// Use the volume's newest version. Restoring an older reclaim policy could erase the disk.
	volume.old = last
	volume.newest = last
	volume.reserves = true
	volume.Action = Create
	volume.Before = nil
	volume.After = manifest(last)
	volume.Reason = "it is the volume of " + claim.String()
	volume.Risk = ruleExternalRef.risk
	if live != nil {
		volume.Action = Update
		volume.Before = volume.guardedFields(live)
		volume.Risk = ""
	}
	volume.reserve(claim.Ref)
	// Restore the claim's namespace before the volume. Otherwise another user could create both the namespace and the
	// claim, and get the volume's data.
	volume.needs = slices.Clone(claim.needs)
	claim.needs = append(claim.needs, volume)
	claim.Reason += "; bound to its volume " + name
	return unstructured.SetNestedField(claim.After.Object, name, "spec", "volumeName")
}

// recheckReservations reads the history of the volumes again. It refuses each step that would reserve a volume that
// fails [pastVolumes.check].
func (p *Plan) recheckReservations() {
	readPast := sync.OnceValues(p.readVolumes)
	for _, s := range p.writeSteps() {
		if !s.reserves {
			continue
		}
		var live *unstructured.Unstructured
		if s.Action == Update {
			live = s.newest // The update fails if this copy is stale.
		}
		past, err := readPast()
		if err == nil {
			_, err = past.check(claimOf(s.After), s.Name, live, s.specificity == ByName)
		}
		if err != nil {
			s.refuse(fmt.Errorf("cannot reuse the volume: %w", err))
		}
	}
}

// check uses the history to verify that the given PersistentVolume still holds the claim's data. It returns the
// volume's newest version. liveVolume is the volume as it is in the cluster now, or nil if it was deleted.
func (past pastVolumes) check(claim Ref, name string, liveVolume *unstructured.Unstructured, named bool) (*unstructured.Unstructured, error) {
	v := cmp.Or(past.byName[name], &pastVolume{})
	versions := v.versions
	if liveVolume != nil {
		versions = append(slices.Clip(versions), liveVolume)
	}
	switch {
	case v.err != nil:
		return nil, fmt.Errorf("the volume cannot be read: %w", v.err)
	case len(versions) == 0:
		return nil, fmt.Errorf("the volume does not exist: %w", errDiskUnknown)
	}
	last := versions[len(versions)-1]
	for _, version := range versions {
		if other := claimOf(version); other != claim && other != (Ref{}) {
			return nil, fmt.Errorf("the volume has since been bound to another claim, %s", other)
		}
		if diskOf(version) != diskOf(last) {
			return nil, errors.New("the volume now refers to another disk")
		}
	}
	for _, other := range past.newUsersOfDisk[diskOf(last)] {
		if other != name {
			return nil, fmt.Errorf("the volume's disk has since been reused by volume %s", other)
		}
	}
	policy := nestedString(last, "spec", "persistentVolumeReclaimPolicy")
	isReserved := claimOf(last) == claim && nestedString(last, "spec", "claimRef", "uid") == "" && policy != "Recycle"
	switch {
	case !slices.ContainsFunc(versions, func(v *unstructured.Unstructured) bool { return claimOf(v) == claim }):
		return nil, errors.New("the volume was never bound to this claim")
	case liveVolume != nil && liveVolume.GetDeletionTimestamp() != nil:
		return nil, errors.New("the volume is still being deleted; try again after the deletion has finished")
	case liveVolume != nil && !isRetained(liveVolume) && !isReserved:
		return nil, fmt.Errorf("the volume is being reclaimed (reclaim policy %s); to keep any remaining data, "+
			"set the policy to Retain", policy)
	case v.hasGap && !named && len(versions) == 1:
		return nil, fmt.Errorf("the volume was deleted before the history begins: %w", errDiskUnknown)
	case v.hasGap && !named && claimOf(versions[1]) != claim:
		return nil, errors.New("the volume was freed before the history begins, so it may have had another claim since; " +
			"if it has not, pass the volume as an argument too")
	case liveVolume != nil || named:
		// Accept a volume that exists. Also accept a deleted volume if the user named it on the command line, and
		// assume that its disk is intact.
	case !isRetained(last):
		return nil, fmt.Errorf("the volume was deleted, and its reclaim policy was %s: %w", policy, errDiskErased)
	case last.GetAnnotations()["pv.kubernetes.io/provisioned-by"] != "":
		return nil, fmt.Errorf("the volume was deleted: %w", errDiskUnknown)
	}
	return last, nil
}

// reserve sets claimRef in the PersistentVolume s.After, so that Kubernetes binds the volume to the given claim.
func (s *Step) reserve(claim Ref) {
	if claim != (Ref{}) {
		ref := map[string]string{"apiVersion": "v1", "kind": kindClaim, "namespace": claim.Namespace, "name": claim.Name}
		_ = unstructured.SetNestedStringMap(s.After.Object, ref, "spec", "claimRef") // This cannot fail, because a volume has a spec.
	}
}

// rebindSurvivingClaim handles a PersistentVolume that was deleted while its claim lived on. It writes the claim's UID
// into spec.claimRef of the volume that s recreates, because Kubernetes needs the UID to bind the two again.
func (p *Plan) rebindSurvivingClaim(ctx context.Context, s *Step) error {
	ref := claimOf(s.After)
	if ref == (Ref{}) {
		return nil
	}
	claim, err := p.get(ctx, ref)
	if apierrors.IsForbidden(err) {
		s.Reason += "; you have no permission to read its claim; if the claim still exists, its status stays Lost"
		return nil
	}
	if err != nil || claim == nil {
		return err
	}
	uid := string(claim.GetUID())
	if claim.GetDeletionTimestamp() != nil || nestedString(claim, "spec", "volumeName") != s.Name || uid != nestedString(s.newest, "spec", "claimRef", "uid") {
		return nil
	}
	return unstructured.SetNestedField(s.After.Object, uid, "spec", "claimRef", "uid")
}

// checkClaimSurvives checks that a PersistentVolume's claim still exists, just before s recreates the volume. It
// returns errChanged if the claim is gone or terminating, because Kubernetes may erase the disk of a volume whose claim
// is deleted.
func (p *Plan) checkClaimSurvives(ctx context.Context, s *Step) error {
	uid := nestedString(s.After, "spec", "claimRef", "uid")
	if s.Resource != volumes || uid == "" {
		return nil
	}
	claim, err := p.get(ctx, claimOf(s.After))
	if err == nil && (claim == nil || string(claim.GetUID()) != uid || claim.GetDeletionTimestamp() != nil) {
		return errChanged
	}
	return err
}

// claimOf returns the claim that a volume is bound to or reserved for, or the zero Ref.
func claimOf(volume *unstructured.Unstructured) Ref {
	if name := nestedString(volume, "spec", "claimRef", "name"); name != "" {
		return Ref{claims, nestedString(volume, "spec", "claimRef", "namespace"), name}
	}
	return Ref{}
}

func isRetained(volume *unstructured.Unstructured) bool {
	return nestedString(volume, "spec", "persistentVolumeReclaimPolicy") == "Retain"
}

// diskOf returns a string that identifies the storage behind a volume.
func diskOf(volume *unstructured.Unstructured) string {
	if handle := nestedString(volume, "spec", "csi", "volumeHandle"); handle != "" {
		return nestedString(volume, "spec", "csi", "driver") + " " + handle
	}
	spec, _ := nested(volume, "spec").(map[string]any)
	source := maps.Clone(spec)
	maps.DeleteFunc(source, func(name string, v any) bool {
		_, isMap := v.(map[string]any)
		return !isMap || name == "capacity" || name == "claimRef"
	})
	id, _ := json.Marshal(source) // This cannot fail, because the fields were decoded from JSON.
	return string(id)
}
