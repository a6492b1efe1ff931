package undo

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cockroachdb/datadriven"
	"github.com/stretchr/testify/require"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/util/managedfields"
	"k8s.io/apimachinery/pkg/util/managedfields/managedfieldstest"
	"k8s.io/apimachinery/pkg/util/yaml"
	"k8s.io/client-go/applyconfigurations"
	"k8s.io/client-go/dynamic/fake"
	"k8s.io/client-go/kubernetes/scheme"
	clienttesting "k8s.io/client-go/testing"

	"github.com/pebbledash/pebbledash/gateway/objects"
)

// TestScripts tests undo against a model of kube-apiserver. The model uses Kubernetes' own field management.
// Each line of a command's input is one of
//
//	MANAGER API-VERSION KIND [NAMESPACE/]NAME [YAML]   creates the object, or merges the YAML into it
//	apply MANAGER API-VERSION KIND ...                 does the same with server-side apply
//	delete NAME...
//	damage NAME                                        cuts the old version of a changed object short
//	unseen LINE                                        runs LINE without recording it in the history
//	moment                                             marks the moment to go back to
//
// The commands are
//
//	plan [named=(NAME,...)] [resources] [managers=(...)]   applies the input to a new cluster, and plans an undo
//	again [no-claims]                                      plans again; no-claims denies access to PVCs
//	do [refuse=NAME]                                       applies the input, carries out the plan, shows the writes
func TestScripts(t *testing.T) {
	datadriven.Walk(t, "testdata", func(t *testing.T, path string) {
		var c *model
		var plan *Plan
		datadriven.RunTest(t, path, func(t *testing.T, d *datadriven.TestData) string {
			if d.Cmd == "plan" {
				c = &model{t: t, live: map[Ref]*unstructured.Unstructured{}}
				c.runCommand("kubectl v1 Namespace shop")
			}
			for line := range strings.Lines(d.Input) {
				c.runCommand(strings.TrimSpace(line))
			}
			c.log = nil
			if d.Cmd != "do" {
				plan = c.plan(d)
				return strings.Join(c.log, "")
			}
			d.MaybeScanArgs(t, "refuse", &c.refused)
			var failures []string
			require.NoError(t, plan.Do(t.Context(), func(s *Step, err error) {
				if err != nil {
					failures = append(failures, fmt.Sprintf("%s: %v\n", s, err))
				}
			}))
			return strings.Join(append(c.log, failures...), "")
		})
	})
}

// model simulates a Kubernetes cluster and its history.
type model struct {
	t        *testing.T
	mu       sync.Mutex // held while a request is served
	live     map[Ref]*unstructured.Unstructured
	changes  map[Ref]*Change // changes since the script's "moment" line; nil before that line
	revision int
	refused  string
	// raced holds the objects that have had a conflict. The model simulates a conflict on each object's first dry run.
	raced []Ref
	log   []string
}

func (c *model) runCommand(line string) {
	switch words := strings.Fields(line); words[0] {
	case "moment":
		c.changes = map[Ref]*Change{}
	case "damage":
		for ref, change := range c.changes {
			if ref.Name == words[1] {
				change.Old = change.Old[:len(change.Old)/2]
			}
		}
	case "unseen":
		changes := c.changes
		c.changes = nil
		c.runCommand(strings.TrimPrefix(line, "unseen "))
		c.changes = changes
	case "delete":
		before := len(c.live)
		for ref := range c.live {
			if slices.Contains(words[1:], ref.Name) {
				c.change(ref).Deleted = true
				delete(c.live, ref)
			}
		}
		require.Len(c.t, c.live, before-len(words[1:]), line)
	default:
		isApply := words[0] == "apply"
		if isApply {
			words = words[1:]
		}
		kind := schema.FromAPIVersionAndKind(words[1], words[2])
		resource, _ := meta.UnsafeGuessKindToResource(kind)
		ref := Ref{Resource: resource.GroupResource(), Name: words[3]}
		if namespace, name, ok := strings.Cut(ref.Name, "/"); ok {
			ref.Namespace = namespace
			ref.Name = name
		}
		obj := c.liveOrEmpty(ref, kind)
		if isApply {
			obj.Object = map[string]any{"apiVersion": words[1], "kind": words[2]}
		}
		obj.SetNamespace(ref.Namespace)
		obj.SetName(ref.Name)
		var patch map[string]any
		require.NoError(c.t, yaml.Unmarshal([]byte(strings.Join(words[4:], " ")), &patch), line)
		mergePatch(obj.Object, patch)
		if isApply {
			applied, err := managerFor(kind).Apply(c.liveOrEmpty(ref, kind), obj, words[0], false)
			require.NoError(c.t, err, line)
			c.store(ref, withDefaults(applied.(*unstructured.Unstructured)))
		} else {
			c.update(ref, obj, words[0])
		}
	}
}

func mergePatch(to, patch map[string]any) {
	for name, v := range patch {
		below, isMap := to[name].(map[string]any)
		if fields, ok := v.(map[string]any); ok && isMap {
			mergePatch(below, fields)
		} else if v == nil {
			delete(to, name)
		} else {
			to[name] = v
		}
	}
}

func (c *model) liveOrEmpty(ref Ref, kind schema.GroupVersionKind) *unstructured.Unstructured {
	obj := &unstructured.Unstructured{}
	if live := c.live[ref]; live != nil {
		obj = live.DeepCopy()
	}
	obj.SetGroupVersionKind(kind)
	return obj
}

func (c *model) encode(v any) []byte {
	text, err := json.Marshal(v)
	require.NoError(c.t, err)
	return text
}

func (c *model) change(ref Ref) *Change {
	if c.changes[ref] == nil {
		c.changes[ref] = &Change{Ref: ref}
		if obj := c.live[ref]; obj != nil {
			c.changes[ref] = &Change{Ref: ref, Existed: true, Old: c.encode(obj), Last: c.encode(obj)}
		}
	}
	return c.changes[ref]
}

func managerFor(kind schema.GroupVersionKind) *managedfields.FieldManager {
	types := managedfields.NewDeducedTypeConverter()
	if scheme.Scheme.Recognizes(kind) {
		types = applyconfigurations.NewTypeConverter(scheme.Scheme)
	}
	return managedfieldstest.NewFakeFieldManager(types, kind)
}

// withDefaults labels a namespace with its name. kube-apiserver does that before it records the managers of a creation
// or an update, but after it records those of a server-side apply.
func withDefaults(obj *unstructured.Unstructured) *unstructured.Unstructured {
	if kindOf(obj) == kindNamespace {
		obj.SetLabels(labels.Merge(obj.GetLabels(), labels.Set{corev1.LabelMetadataName: obj.GetName()}))
	}
	return obj
}

func (c *model) update(ref Ref, obj *unstructured.Unstructured, manager string) {
	kind := obj.GroupVersionKind()
	_, err := managerFor(kind).Update(c.liveOrEmpty(ref, kind), withDefaults(obj), manager)
	require.NoError(c.t, err)
	c.store(ref, obj)
}

func (c *model) store(ref Ref, obj *unstructured.Unstructured) {
	c.revision++
	obj.SetResourceVersion(strconv.Itoa(c.revision))
	if c.changes != nil {
		change := c.change(ref)
		if change.Last != nil {
			change.Intermediate = append(change.Intermediate, change.Last)
		}
		change.Last = c.encode(obj)
		change.Deleted = false
	}
	c.live[ref] = obj
}

func (c *model) plan(d *datadriven.TestData) *Plan {
	client := fake.NewSimpleDynamicClientWithCustomListKinds(runtime.NewScheme(),
		map[schema.GroupVersionResource]string{
			autoscalers.WithVersion("v2"): "HorizontalPodAutoscalerList", claims.WithVersion("v1"): "PersistentVolumeClaimList",
		})
	client.PrependReactor("*", "*", func(action clienttesting.Action) (bool, runtime.Object, error) {
		c.mu.Lock()
		defer c.mu.Unlock()
		if resource := action.GetResource().GroupResource(); resource == claims && d.HasArg("no-claims") {
			return true, nil, apierrors.NewForbidden(resource, "", errors.New("no rights"))
		}
		obj, err := c.serve(action)
		return true, obj, err
	})
	plan := NewPlan(Config{Client: client, Selector: labels.Everything(), Volumes: func(fn func(*Change)) error {
		// The history is sorted by key.
		for _, ref := range slices.SortedFunc(maps.Keys(c.changes), func(a, b Ref) int { return strings.Compare(a.Name, b.Name) }) {
			if ref.Resource == volumes {
				fn(c.changes[ref])
			}
		}
		return nil
	}})
	plan.Claims = func(namespace string, fn func(*Change)) error {
		for ref, change := range c.changes {
			if ref.Resource == claims && ref.Namespace == namespace {
				fn(change)
			}
		}
		return nil
	}
	var named []string
	d.MaybeScanArgs(c.t, "named", &named)
	d.MaybeScanArgs(c.t, "managers", &plan.Managers)
	for ref, change := range c.changes {
		switch {
		case slices.Contains(named, ref.Name):
			plan.Add(change, ByName)
		case d.HasArg("resources"):
			plan.Add(change, ByResource)
		case len(named) == 0:
			plan.Add(change, ByScope)
		}
	}
	require.NoError(c.t, plan.Resolve(c.t.Context(), func(int, int) {}))
	for _, s := range plan.Steps {
		c.log = append(c.log, strings.TrimSuffix(fmt.Sprintf("%s %s: %s ! %s", s.Action, s, s.Reason, s.Risk), " ! ")+"\n")
	}
	return plan
}

func (c *model) serve(action clienttesting.Action) (runtime.Object, error) {
	ref := Ref{Resource: action.GetResource().GroupResource(), Namespace: action.GetNamespace()}
	switch a := action.(type) {
	case clienttesting.GetActionImpl:
		ref.Name = a.Name
		if c.live[ref] == nil {
			return nil, apierrors.NewNotFound(ref.Resource, ref.Name)
		}
		return c.live[ref].DeepCopy(), nil
	case clienttesting.CreateActionImpl:
		return c.write(ref, a.Object.(*unstructured.Unstructured), false)
	case clienttesting.UpdateActionImpl:
		return c.write(ref, a.Object.(*unstructured.Unstructured), len(a.UpdateOptions.DryRun) > 0)
	}
	list := &unstructured.UnstructuredList{Object: map[string]any{"apiVersion": "v1", "kind": "List"}}
	for other, obj := range c.live {
		if other.Resource == ref.Resource && other.Namespace == ref.Namespace {
			list.Items = append(list.Items, *obj)
		}
	}
	return list, nil
}

func (c *model) write(ref Ref, obj *unstructured.Unstructured, dryRun bool) (runtime.Object, error) {
	ref.Name = obj.GetName()
	live := c.liveOrEmpty(ref, obj.GroupVersionKind())
	switch {
	case ref.Name == c.refused:
		return nil, errors.New("refused")
	case obj.GetResourceVersion() == "" && c.live[ref] != nil:
		return nil, apierrors.NewAlreadyExists(ref.Resource, ref.Name)
	case obj.GetResourceVersion() != live.GetResourceVersion(), dryRun && !slices.Contains(c.raced, ref):
		c.raced = append(c.raced, ref)
		return nil, apierrors.NewConflict(ref.Resource, ref.Name, nil)
	case dryRun:
		return obj, nil
	}
	live.SetNamespace(ref.Namespace)
	live.SetName(ref.Name)
	for i, change := range objects.Changes(live, obj) {
		if i == 0 {
			c.log = append(c.log, fmt.Sprintf("wrote %s\n", ref))
		}
		c.log = append(c.log, fmt.Sprintf("  %s = %s\n", change.Path, c.encode(change.After)))
	}
	if c.live[ref] == nil {
		obj.SetCreationTimestamp(metav1.Date(2026, 3, 1, 0, 0, 0, 0, time.UTC)) // later than the times in the scripts
	}
	c.update(ref, obj, fieldManager)
	return obj, nil
}

// TestDeletionStatus checks that only the conditions that delay a namespace's deletion are reported.
func TestDeletionStatus(t *testing.T) {
	namespace := &unstructured.Unstructured{Object: map[string]any{"status": map[string]any{"conditions": []any{
		map[string]any{"type": "NamespaceDeletionContentFailure", "status": "False", "message": "none"},
		map[string]any{"type": "NamespaceDeletionDiscoveryFailure", "status": "True", "message": "metrics.k8s.io is stale"},
		map[string]any{"type": "NamespaceFinalizersRemaining", "status": "True", "message": "example.com/hold in 1"},
	}}}}
	require.Equal(t, "metrics.k8s.io is stale; example.com/hold in 1", deletionStatus(namespace))
	require.Empty(t, deletionStatus(&unstructured.Unstructured{Object: map[string]any{"status": "x"}}))
}
