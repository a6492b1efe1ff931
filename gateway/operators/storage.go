package operators

import (
	"context"
	"log/slog"
	"strconv"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/meta"
	"k8s.io/apimachinery/pkg/apis/meta/internalversion"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apiserver/pkg/registry/rest"

	"github.com/pebbledash/pebbledash/gateway/operators/v1alpha1"
	"github.com/pebbledash/pebbledash/pkg/clock"
)

// storage lets k8s.io/apiserver read and watch a [collection].
type storage struct {
	kind
	collection *collection
	clock      clock.Clock
	gate       *gate
	log        *slog.Logger
	// visible reports whether the caller may see an object. It is nil if all objects are visible to all callers.
	visible func(context.Context, object) bool
}

var _ interface {
	rest.Storage
	rest.Scoper
	rest.SingularNameProvider
	rest.ShortNamesProvider
	rest.Getter
	rest.Lister
	rest.Watcher
} = (*storage)(nil)

// NamespaceScoped implements rest.Scoper.
func (*storage) NamespaceScoped() bool { return false }

// Get implements rest.Getter.
func (s *storage) Get(ctx context.Context, name string, _ *metav1.GetOptions) (runtime.Object, error) {
	all, _, err := s.collection.list(ctx)
	if err != nil {
		return nil, err
	}
	for _, o := range all {
		if o.GetName() == name && s.isVisible(ctx, o) {
			return o.DeepCopyObject(), nil
		}
	}
	return nil, apierrors.NewNotFound(v1alpha1.GroupVersion.WithResource(s.plural).GroupResource(), name)
}

// List implements rest.Lister.
func (s *storage) List(ctx context.Context, options *internalversion.ListOptions) (runtime.Object, error) {
	all, version, err := s.collection.list(ctx)
	if err != nil {
		return nil, err
	}
	var chosen []runtime.Object
	for _, o := range all {
		if selects(options, o) && s.isVisible(ctx, o) {
			chosen = append(chosen, o.DeepCopyObject())
		}
	}
	list := s.newList()
	if err := meta.SetList(list, chosen); err != nil {
		return nil, err
	}
	m, err := meta.ListAccessor(list)
	if err != nil {
		return nil, err
	}
	m.SetResourceVersion(strconv.FormatUint(version, 10))
	return list, nil
}

func (s *storage) isVisible(ctx context.Context, o object) bool {
	return s.visible == nil || s.visible(ctx, o)
}

// selects reports whether an object matches the request's label and field selectors.
func selects(options *internalversion.ListOptions, o object) bool {
	if options == nil {
		return true
	}
	if l := options.LabelSelector; l != nil && !l.Matches(labels.Set(o.GetLabels())) {
		return false
	}
	f := options.FieldSelector
	return f == nil || f.Matches(fields.Set{"metadata.name": o.GetName(), "metadata.namespace": ""})
}
