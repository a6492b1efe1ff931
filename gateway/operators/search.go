package operators

import (
	"context"
	"encoding/base64"
	"fmt"
	"strconv"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/apis/meta/internalversion"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apiserver/pkg/endpoints/request"
	"k8s.io/apiserver/pkg/warning"

	"github.com/pebbledash/pebbledash/gateway/objects/search"
	"github.com/pebbledash/pebbledash/gateway/operators/v1alpha1"
	"github.com/pebbledash/pebbledash/gateway/searchpb"
)

// searchOf returns the search query in a list request, and reports whether the request has one.
func searchOf(options *internalversion.ListOptions) (string, bool) {
	if options == nil || options.FieldSelector == nil {
		return "", false
	}
	return options.FieldSelector.RequiresExactMatch(v1alpha1.FieldSearch)
}

// find lists the current versions that match a query. The results omit the objects' contents.
func (s *versions) find(ctx context.Context, text string, options *internalversion.ListOptions) (*v1alpha1.ObjectVersionList, error) {
	for _, r := range options.FieldSelector.Requirements() {
		if r.Field != v1alpha1.FieldSearch || r.Value != text {
			return nil, apierrors.NewBadRequest("the field selector \"search\" cannot be combined with other field " +
				"selectors; put the kind and the name in the search query instead")
		}
	}
	after, err := base64.RawURLEncoding.DecodeString(options.Continue)
	if err != nil {
		return nil, apierrors.NewBadRequest("the continue token does not belong to a search")
	}
	scope := search.Query{Namespace: request.NamespaceValue(ctx)}
	if options.LabelSelector != nil {
		scope.Labels = options.LabelSelector.String()
	}
	var q query
	user, err := s.authorizer.check(ctx, &q)
	if err != nil {
		return nil, err
	}
	r := &searchpb.FindRequest{Query: scope.String() + " " + text, After: after, Limit: min(options.Limit, search.MaxLimit), EtcdPrefix: string(q.prefix)}
	found, err := s.cfg.Search(ctx, r, func(key []byte) (bool, error) {
		// Hide the objects of other namespaces. Let cluster-scoped objects pass, because the search also reads
		// CustomResourceDefinitions through this filter.
		if ref := objectRefOf(q.prefix, key); ref == nil || (scope.Namespace != "" && ref.namespace != "" && ref.namespace != scope.Namespace) {
			return false, nil
		}
		return user.mayRead(key)
	})
	switch code := status.Code(err); {
	case code == codes.InvalidArgument, code == codes.NotFound:
		return nil, apierrors.NewBadRequest(status.Convert(err).Message())
	case code == codes.ResourceExhausted:
		return nil, apierrors.NewTooManyRequests(status.Convert(err).Message(), 1)
	case err != nil:
		return nil, asStatus(err)
	case found.Incomplete:
		return nil, apierrors.NewTimeoutError("the search timed out; narrow it to a kind or a namespace", 0)
	case found.Unreadable > 0:
		warning.AddWarning(ctx, "", fmt.Sprintf("encrypted or damaged values that could not be searched: %d", found.Unreadable))
	}
	return listOf(found, len(after) == 0), nil
}

func listOf(found *searchpb.FindResponse, isFirst bool) *v1alpha1.ObjectVersionList {
	list := &v1alpha1.ObjectVersionList{
		History: v1alpha1.HistoryRange{From: found.Revision, To: found.Revision}, Items: make([]v1alpha1.ObjectVersion, len(found.Objects)),
	}
	list.ResourceVersion = strconv.FormatInt(found.Revision, 10)
	for i, o := range found.Objects {
		item := &list.Items[i]
		item.Resource = o.Resource
		item.ObjectName = o.Name
		item.Revision = o.Revision
		item.Change = o.Match
		item.Namespace = o.Namespace
		item.Name = fmt.Sprintf("%s:%s:%d", o.Resource, o.Name, o.Revision)
		item.Annotations = map[string]string{v1alpha1.BytesAnnotation: strconv.FormatInt(o.Bytes, 10)}
		if o.Created != 0 {
			item.CreationTimestamp = metav1.NewTime(time.UnixMilli(o.Created))
		}
	}
	if found.More {
		list.Continue = base64.RawURLEncoding.EncodeToString(found.Objects[len(found.Objects)-1].Key)
		if isFirst {
			list.RemainingItemCount = new(found.Count - int64(len(found.Objects)))
		}
	}
	return list
}
