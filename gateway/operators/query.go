package operators

import (
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"k8s.io/apimachinery/pkg/apis/meta/internalversion"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/selection"

	"github.com/pebbledash/pebbledash/gateway/historyclient"
	"github.com/pebbledash/pebbledash/gateway/objects"
	"github.com/pebbledash/pebbledash/gateway/operators/v1alpha1"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/route"
)

// query selects the versions that a list request returns.
type query struct {
	// prefix is the caller's control plane.
	prefix route.Prefix
	// path is the resource's key path below --etcd-prefix, such as "pods". It is "" for all resources.
	path string
	// namespace and name restrict the query. An empty string matches all.
	namespace, name string
	from, to        member.Moment
	changed         bool
	// withheld is the value of v1alpha1.FieldWithheld.
	withheld string
	limit    int
	selector labels.Selector
	after    *continueToken
}

// continueToken marks where the next page of a list starts. It comes from the client, so it is not trusted.
type continueToken struct {
	From int64  `json:"from"`
	To   int64  `json:"to"`
	Key  []byte `json:"key"`
	// Key and Revision identify the last version that was read for the previous page.
	Revision int64 `json:"revision"`
}

func (q *query) parse(options *internalversion.ListOptions, now time.Time) error {
	if options.Limit > 0 {
		q.limit = int(min(options.Limit, pageVersions))
	}
	q.selector = options.LabelSelector
	if options.FieldSelector != nil {
		if err := q.fields(options.FieldSelector.Requirements(), now); err != nil {
			return err
		}
	}
	if strings.Contains(q.name, "/") || (q.name != "" && q.path == "") {
		return errors.New(`the field selector "objectName" requires the field selector "resource", ` +
			"and must not contain a slash")
	}
	if q.withheld != "" && (q.path != "" || options.Continue != "") {
		return errors.New(`the field selector "withheld" cannot be combined with a resource or a continue token`)
	}
	if q.namespace != "" && objects.ScopeOf(q.path) == objects.ClusterWide {
		return errors.New("cannot list a cluster-scoped resource in a namespace; use --all-namespaces")
	}
	if options.Continue == "" {
		return nil
	}
	text, err := base64.RawURLEncoding.DecodeString(options.Continue)
	if err == nil {
		err = json.Unmarshal(text, &q.after)
	}
	if err != nil || q.after == nil || len(q.after.Key) == 0 || min(q.after.From, q.after.To, q.after.Revision) < 0 {
		return errors.New("the continue token is invalid")
	}
	q.from = member.Moment{Revision: q.after.From}
	q.to = member.Moment{Revision: q.after.To}
	return nil
}

func (q *query) fields(all fields.Requirements, now time.Time) error {
	seen := map[string]string{}
	for _, r := range all {
		if r.Operator != selection.Equals && r.Operator != selection.DoubleEquals {
			return fmt.Errorf("the field selector %q supports only the = operator", r.Field)
		}
		if before, ok := seen[r.Field]; ok && before != r.Value {
			return fmt.Errorf("the field selector has conflicting values for %q", r.Field)
		}
		seen[r.Field] = r.Value
		var err error
		switch r.Field {
		case v1alpha1.FieldResource:
			q.path, err = route.PathOf(objects.Resource(r.Value))
		case v1alpha1.FieldObjectName:
			q.name = r.Value
		case v1alpha1.FieldFrom:
			q.from, err = moment(r.Value, now)
		case v1alpha1.FieldTo:
			q.to, err = moment(r.Value, now)
		case v1alpha1.FieldChanged:
			q.changed, err = strconv.ParseBool(r.Value)
		case v1alpha1.FieldWithheld:
			q.withheld = r.Value
			if r.Value != v1alpha1.WithheldExisting && r.Value != v1alpha1.WithheldAll {
				err = fmt.Errorf("the value must be %q or %q", v1alpha1.WithheldExisting, v1alpha1.WithheldAll)
			}
		case "metadata.namespace":
			if r.Value != q.namespace {
				err = errors.New("the field selector and the request path must name the same namespace")
			}
		default:
			err = errors.New("this field is not supported in a field selector")
		}
		if err != nil {
			return fmt.Errorf("%s: %w", r.Field, err)
		}
	}
	return nil
}

func moment(text string, now time.Time) (m member.Moment, err error) {
	// Accept an RFC 3339 time even if it lies in the future, because a client's clock may be ahead.
	if m.Time, err = time.Parse(time.RFC3339, text); err == nil {
		return m, nil
	}
	return historyclient.MomentOf(text, now)
}

// wants returns true if an object matches the query. Every scanned object needs this check, because a client can forge
// a continue token to make the scan start outside the query's key range.
func (q *query) wants(ref *objectRef) bool {
	switch {
	case q.path == "" && historyclient.IsHeartbeat("", ref.path),
		q.path != "" && q.path != ref.path,
		q.name != "" && q.name != ref.name:
		return false
	case q.namespace == "" || q.namespace == ref.namespace:
		return true
	}
	return ref.path == namespacesPath && ref.name == q.namespace
}
