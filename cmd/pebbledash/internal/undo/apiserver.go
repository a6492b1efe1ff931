package undo

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/util/wait"
	"k8s.io/client-go/dynamic"

	"github.com/pebbledash/pebbledash/gateway/objects"
)

const (
	// fieldManager is the field manager name that the undo uses for its writes.
	fieldManager = objects.UndoManager
	// maxRequests limits the number of concurrent requests to kube-apiserver.
	maxRequests = 8
	// pollInterval is the time between two polls of kube-apiserver.
	pollInterval = 500 * time.Millisecond
	// catchUpTimeout is how long to retry writes that fail because an earlier step, such as creating a CRD, has not
	// taken effect yet. All objects of one resource type share one deadline.
	catchUpTimeout = 30 * time.Second
	// stalledDeletionTimeout is how long to wait for a deletion that makes no progress. It exceeds the pods' default
	// grace period of 30 seconds.
	stalledDeletionTimeout = 90 * time.Second
	// failingDeletionTimeout replaces stalledDeletionTimeout if the namespace's conditions report that the deletion is
	// failing.
	failingDeletionTimeout = 10 * time.Second
)

var (
	autoscalers = schema.GroupResource{Group: "autoscaling", Resource: "horizontalpodautoscalers"}
	claims      = schema.GroupResource{Resource: "persistentvolumeclaims"}
	crdResource = schema.GroupResource{Group: "apiextensions.k8s.io", Resource: "customresourcedefinitions"}
	namespaces  = schema.GroupResource{Resource: "namespaces"}
	volumes     = schema.GroupResource{Resource: "persistentvolumes"}

	// conflictBackoff is the retry schedule for a write that conflicts with a controller. The retries take about
	// ten seconds in total.
	conflictBackoff = wait.Backoff{Steps: 11, Duration: 10 * time.Millisecond, Factor: 2, Jitter: 0.1}
)

// updateOptions returns options that make kube-apiserver reject unknown fields instead of dropping them.
func updateOptions(dryRun ...string) metav1.UpdateOptions {
	return metav1.UpdateOptions{FieldManager: fieldManager, FieldValidation: metav1.FieldValidationStrict, DryRun: dryRun}
}

// clientFor returns the client for a step's object. It uses the API version in which the object was stored.
func (p *Plan) clientFor(s *Step) dynamic.ResourceInterface {
	version := s.old.GroupVersionKind().Version
	if s.Resource == crdResource {
		version = "v1" // Use v1 instead, because kube-apiserver stores CRDs as v1beta1 but serves them only as v1.
	}
	return p.Client.Resource(s.Resource.WithVersion(version)).Namespace(s.Namespace)
}

// get fetches an object whose API version is v1. It returns nil if the object does not exist.
func (p *Plan) get(ctx context.Context, ref Ref) (*unstructured.Unstructured, error) {
	obj, err := p.Client.Resource(ref.Resource.WithVersion("v1")).Namespace(ref.Namespace).Get(ctx, ref.Name, metav1.GetOptions{})
	if apierrors.IsNotFound(err) {
		return nil, nil
	}
	return obj, err
}

// inParallel calls fn concurrently for each [Step] until ctx is done. It passes the results to the report function, one
// at a time.
func inParallel(ctx context.Context, steps []*Step, fn func(context.Context, *Step) error, report func(*Step, error)) {
	var mu sync.Mutex
	var g errgroup.Group
	g.SetLimit(maxRequests)
	for _, s := range steps {
		if ctx.Err() != nil {
			break
		}
		g.Go(func() error {
			err := fn(ctx, s)
			mu.Lock()
			defer mu.Unlock()
			report(s, err)
			return nil
		})
	}
	_ = g.Wait() // Each error was already reported.
}

// AwaitDeletions waits for the terminating namespaces and CRDs that block the plan. It returns when they are gone, or
// when their deletion stops making progress. The result is true if there was anything to wait for; the caller must then
// make a new plan.
func (p *Plan) AwaitDeletions(ctx context.Context, onProgress func(ref Ref, remaining string)) (bool, error) {
	pending := map[Ref]string{}
	for _, ref := range p.deleting {
		if _, isReported := pending[ref]; !isReported {
			pending[ref] = ""
			onProgress(ref, "")
		}
	}
	progressed := time.Now()
	err := wait.PollUntilContextCancel(ctx, pollInterval, true, func(ctx context.Context) (bool, error) {
		limit := failingDeletionTimeout
		for ref, before := range pending {
			obj, err := p.get(ctx, ref)
			if obj != nil && !isStuck(obj) {
				limit = stalledDeletionTimeout
			}
			switch {
			case err != nil:
				return false, fmt.Errorf("%s: %w", ref, err)
			case obj == nil || obj.GetDeletionTimestamp() == nil:
				delete(pending, ref)
				progressed = time.Now()
			case deletionStatus(obj) != before:
				pending[ref] = deletionStatus(obj)
				progressed = time.Now()
				onProgress(ref, pending[ref])
			}
		}
		return len(pending) == 0 || time.Since(progressed) > limit, nil
	})
	return len(p.deleting) > 0, err
}

// isStuck reports whether the deletion of a namespace is blocked because the namespace controller cannot discover which
// resources to delete.
func isStuck(obj *unstructured.Unstructured) bool {
	return len(trueConditions(obj, "NamespaceDeletionDiscoveryFailure", "NamespaceDeletionGroupVersionParsingFailure")) > 0
}

// deletionStatus explains why the deletion of obj has not finished. It joins the messages from obj's status.conditions.
func deletionStatus(obj *unstructured.Unstructured) string {
	return strings.Join(trueConditions(obj, "Namespace*", "Terminating"), "; ")
}
