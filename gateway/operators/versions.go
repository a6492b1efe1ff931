package operators

import (
	"context"
	"errors"
	"strconv"
	"strings"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/apis/meta/internalversion"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apiserver/pkg/endpoints/request"
	"k8s.io/apiserver/pkg/registry/rest"

	"github.com/pebbledash/pebbledash/gateway/objects"
	"github.com/pebbledash/pebbledash/gateway/operators/v1alpha1"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/route"
)

// versions serves the history of objects. It shows an object only if the caller currently has permission to read it.
type versions struct {
	kind
	cfg        *Config
	authorizer *versionAuthorizer
}

var _ interface {
	rest.Storage
	rest.Scoper
	rest.SingularNameProvider
	rest.ShortNamesProvider
	rest.Getter
	rest.Lister
} = (*versions)(nil)

// NamespaceScoped implements rest.Scoper.
func (*versions) NamespaceScoped() bool { return true }

// Get implements rest.Getter.
func (s *versions) Get(ctx context.Context, name string, _ *metav1.GetOptions) (runtime.Object, error) {
	return whileComplete(s.cfg, func() (runtime.Object, error) { return s.get(ctx, name) })
}

func (s *versions) get(ctx context.Context, name string) (runtime.Object, error) {
	missing := apierrors.NewNotFound(v1alpha1.GroupVersion.WithResource(s.plural).GroupResource(), name)
	first := strings.Index(name, ":")
	last := strings.LastIndex(name, ":")
	if first == last {
		return nil, missing
	}
	rev, err := strconv.ParseInt(name[last+1:], 10, 64)
	if err != nil || rev < 1 {
		return nil, missing
	}
	// In a name such as gadgets.v2.example.com, "v2" may be the API version or part of the group. Try both.
	asKubectl, _ := route.PathOf(objects.Resource(name[:first]))
	asStored, _ := objects.PathOfStored(name[:first])
	paths := []string{asKubectl}
	if asStored != asKubectl && strings.Contains(asStored, "/") {
		paths = append(paths, asStored)
	}
	for _, path := range paths {
		if path == "" {
			continue // PathOf or PathOfStored rejected the resource name.
		}
		q := query{path: path, namespace: request.NamespaceValue(ctx), name: name[first+1 : last], limit: pageVersions}
		// Also read the previous version, to compute the changes.
		q.from.Revision = rev - 1
		q.to.Revision = rev
		list, err := s.read(ctx, &q)
		if errors.Is(err, mvcc.ErrFutureRevision) {
			return nil, missing
		}
		if err != nil {
			return nil, asStatus(err)
		}
		for i := range list.Items {
			if v := &list.Items[i]; v.Revision == rev {
				return v, nil
			}
		}
	}
	return nil, missing
}

// List implements rest.Lister.
func (s *versions) List(ctx context.Context, options *internalversion.ListOptions) (runtime.Object, error) {
	return whileComplete(s.cfg, func() (runtime.Object, error) { return s.list(ctx, options) })
}

func (s *versions) list(ctx context.Context, options *internalversion.ListOptions) (runtime.Object, error) {
	if text, ok := searchOf(options); ok {
		return s.find(ctx, text, options)
	}
	q := query{namespace: request.NamespaceValue(ctx), limit: pageVersions}
	if options != nil {
		if err := q.parse(options, s.cfg.Clock.Now()); err != nil {
			return nil, apierrors.NewBadRequest(err.Error())
		}
	}
	read := s.read
	if q.withheld != "" {
		read = s.listWithheld
	}
	list, err := read(ctx, &q)
	if err != nil {
		return nil, asStatus(err)
	}
	return list, nil
}

// asStatus converts an error to the status that the client gets. It never returns nil.
func asStatus(err error) *apierrors.StatusError {
	var apiStatus apierrors.APIStatus
	switch {
	case errors.As(err, &apiStatus):
		return &apierrors.StatusError{ErrStatus: apiStatus.Status()} // k8s.io/apiserver does not unwrap errors.
	case errors.Is(err, member.ErrNoTimestamps), errors.Is(err, member.ErrFromAfterTo), errors.Is(err, mvcc.ErrFutureRevision),
		errors.As(err, new(mvcc.UnseenError)):
		return apierrors.NewBadRequest(err.Error())
	case errors.Is(err, rpctypes.ErrGRPCCorrupt):
		refusal := apierrors.NewServiceUnavailable("this member's data may be corrupt (alarm CORRUPT)")
		refusal.ErrStatus.Details = &metav1.StatusDetails{Causes: []metav1.StatusCause{{Type: v1alpha1.CauseMemberCorrupt}}}
		return refusal
	default:
		return apierrors.NewInternalError(err)
	}
}
