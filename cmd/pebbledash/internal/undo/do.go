package undo

import (
	"context"
	"errors"
	"fmt"
	"slices"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/util/wait"
	"k8s.io/client-go/util/retry"

	"github.com/pebbledash/pebbledash/gateway/objects"
)

var errChanged = errors.New("the object, or one that it depends on, has changed since the plan was made; try again")

// Do carries out the plan's writes, one resource type at a time, and passes each outcome to the report function. If a
// step fails, Do skips the steps that depend on it and continues with the rest.
//
// Before writing, Do refuses and reports the steps that have become unsafe since [Plan.Resolve]. It also reports each
// PersistentVolumeClaim whose data is newly at risk (see [Step.Urgent]).
func (p *Plan) Do(ctx context.Context, report func(*Step, error)) error {
	if err := p.recheck(ctx, report); err != nil {
		return err
	}
	steps := p.writeSteps()
	slices.SortFunc(steps, func(a, b *Step) int { return objects.CompareApplyOrder(a.After, b.After) })
	for len(steps) > 0 {
		n := 1
		for n < len(steps) && steps[n].Resource == steps[0].Resource {
			n++
		}
		// A write can fail because an earlier step, such as creating a CRD, has not taken effect yet. So writes are
		// retried, with one deadline per resource.
		retryCtx, cancel := context.WithTimeout(ctx, catchUpTimeout)
		inParallel(ctx, steps[:n], func(ctx context.Context, s *Step) error { return p.do(ctx, retryCtx, s) }, func(s *Step, err error) {
			s.failed = err != nil
			report(s, err)
		})
		cancel()
		steps = steps[n:]
	}
	return ctx.Err()
}

// recheck repeats the checks that protect the data on volumes, and reports the new refusals. The cluster may have
// changed while the user was reading the plan.
func (p *Plan) recheck(ctx context.Context, report func(*Step, error)) error {
	shown := map[*Step]string{}
	for _, s := range p.Steps {
		if s.Action == Refuse {
			shown[s] = s.Reason
		}
	}
	p.recheckReservations()
	if err := p.guardUnselectedClaims(ctx, p.claimUsers()); err != nil {
		return err
	}
	for _, s := range p.Steps {
		if s.Action == Refuse && s.Reason != shown[s] {
			s.failed = true
			report(s, errors.New(s.Reason))
		}
	}
	return nil
}

// do carries out one step by creating or updating its object. If the control plane is not ready, the write is retried
// until retryCtx is done.
func (p *Plan) do(ctx, retryCtx context.Context, s *Step) (err error) {
	for _, need := range s.needs {
		if need.failed {
			return fmt.Errorf("the object depends on %s, which could not be restored", need)
		}
	}
	write := p.update
	if s.Action == Create {
		write = p.create
	}
	// Ignore the poll's own error: err holds the result of the last write.
	_ = wait.PollUntilContextCancel(retryCtx, pollInterval, true, func(context.Context) (bool, error) {
		err = write(ctx, s)
		return !s.isNotReadyError(err), nil
	})
	if err != nil {
		return err
	}
	if err := p.restoreFieldManagers(ctx, s); err != nil {
		return fmt.Errorf("the object was put back, but its managed fields could not be restored: %w", err)
	}
	return nil
}

// isNotReadyError reports whether err may mean that an earlier step has not taken effect yet. For example,
// kube-apiserver needs a moment to serve a new CRD.
func (s *Step) isNotReadyError(err error) bool {
	return (s.awaitsCRD() && (apierrors.IsNotFound(err) || apierrors.IsBadRequest(err) || apierrors.IsInvalid(err) || apierrors.IsMethodNotSupported(err))) ||
		(apierrors.IsForbidden(err) && matchesAny([]string{"*status unknown for quota*", "*looking up service account*", "*being terminated*"}, err.Error()))
}

func (p *Plan) create(ctx context.Context, s *Step) error {
	if err := p.checkClaimSurvives(ctx, s); err != nil {
		return err
	}
	client := p.clientFor(s)
	_, err := client.Create(ctx, s.After, metav1.CreateOptions{FieldManager: fieldManager, FieldValidation: metav1.FieldValidationStrict})
	if !apierrors.IsAlreadyExists(err) || !isDefaultAccount(s.After) {
		return err
	}
	// Kubernetes creates the default service account in every new namespace, so update the existing account.
	return retry.RetryOnConflict(conflictBackoff, func() error {
		current, err := client.Get(ctx, s.Name, metav1.GetOptions{})
		if err != nil {
			return err
		}
		obj := withChanges(current, &unstructured.Unstructured{}, s.After)
		overwrites := func(c objects.Change) bool { return c.Before != nil && !c.IsReordering() }
		if slices.ContainsFunc(objects.Changes(current, obj), overwrites) {
			return errChanged // Another client has already configured the service account.
		}
		_, err = client.Update(ctx, obj, updateOptions())
		return err
	})
}

func (p *Plan) update(ctx context.Context, s *Step) error {
	client := p.clientFor(s)
	current := s.newest
	// Retry on conflicts, because controllers keep writing the status.
	return retry.RetryOnConflict(conflictBackoff, func() (err error) {
		if current == nil {
			if current, err = client.Get(ctx, s.Name, metav1.GetOptions{}); err != nil {
				return err
			}
		}
		if current.GetDeletionTimestamp() != nil {
			return errTerminating
		}
		if current.GetUID() != s.newest.GetUID() || !equal(s.guardedFields(current), s.Before) {
			return errChanged
		}
		obj := withChanges(current, s.Before, s.After)
		if s.reserves {
			// Remove the annotation that lets Kubernetes unbind the volume, because the volume must stay reserved for
			// its claim.
			unstructured.RemoveNestedField(obj.Object, "metadata", "annotations", "pv.kubernetes.io/bound-by-controller")
		}
		_, err = client.Update(ctx, obj, updateOptions())
		current = nil
		return err
	})
}

// restoreFieldManagers repairs the managedFields of a restored object. Kubernetes has recorded this program as the
// manager of every restored field, so this function hands the fields back to their former managers.
//
// Without this repair, the next server-side apply would report conflicts. Also, a later undo could not tell which
// fields belong to controllers.
func (p *Plan) restoreFieldManagers(ctx context.Context, s *Step) error {
	oldEntries := s.old.GetManagedFields()
	// If the undo recreated the object, the controllers must regain ownership of their fields. Collect the controllers'
	// managedFields entries from s.newest, the last version before the deletion.
	var keptEntries []metav1.ManagedFieldsEntry
	if s.Action == Create && s.Resource != volumes && s.Resource != claims {
		for _, e := range s.newest.GetManagedFields() {
			if !p.ownerOf(e).person && e.Subresource != "status" {
				keptEntries = append(keptEntries, e)
			}
		}
	}
	isApplier := func(e metav1.ManagedFieldsEntry) bool { return e.Operation == metav1.ManagedFieldsOperationApply }
	if len(keptEntries) == 0 && !slices.ContainsFunc(oldEntries, isApplier) {
		return nil
	}
	client := p.clientFor(s)
	return retry.RetryOnConflict(conflictBackoff, func() error {
		current, err := client.Get(ctx, s.Name, metav1.GetOptions{})
		if err != nil {
			return err
		}
		if err := transferFields(current, keptEntries, oldEntries); err != nil {
			return err
		}
		_, err = client.Update(ctx, current, updateOptions())
		return err
	})
}
