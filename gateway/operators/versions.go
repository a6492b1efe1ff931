package operators

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/apis/meta/internalversion"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/selection"
	"k8s.io/apimachinery/pkg/util/duration"
	"k8s.io/apiserver/pkg/endpoints/request"
	"k8s.io/apiserver/pkg/registry/rest"

	"github.com/pebbledash/pebbledash/gateway"
	"github.com/pebbledash/pebbledash/gateway/historyclient"
	"github.com/pebbledash/pebbledash/gateway/historypb"
	"github.com/pebbledash/pebbledash/gateway/objects"
	"github.com/pebbledash/pebbledash/gateway/operators/v1alpha1"
	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/route"
)

const (
	// pageVersions is the maximum number of versions in one page of a list.
	pageVersions = 500
	// pageBytes limits the size of the values in one page. A page that reaches the limit ends early.
	pageBytes = 8 << 20
	// scanBytes limits the bytes read for one page, including objects that the label selector rejects.
	scanBytes = 64 << 20
	// fewVersions is the largest page size for which the history is read in small batches (see
	// member.VersionsRequest.Few).
	fewVersions = 20
)

func objectVersions(now func() time.Time) kind {
	return kind{
		singular: "objectversion", plural: "objectversions", shortNames: []string{"ov"},
		newObject: func() runtime.Object { return &v1alpha1.ObjectVersion{} },
		newList:   func() runtime.Object { return &v1alpha1.ObjectVersionList{} },
		columns: []metav1.TableColumnDefinition{
			nameColumn("The resource, the object's name and the revision."),
			column("Age", "string", "How long ago the version was made."),
			column("By", "string", "The user who wrote this version, the user's groups and address, and the field manager."),
			column("Change", "string", "The difference from the previous version."),
			wide("Agent", "string", "The user agent of the request."),
			wide("Audit ID", "string", "The ID of the request in kube-apiserver's audit log."),
		},
		cells: func(o object) []any {
			v, _ := o.(*v1alpha1.ObjectVersion)
			age := "<unknown>"
			if v.Time != nil {
				age = duration.HumanDuration(now().Sub(v.Time.Time))
			}
			authors := v1alpha1.ToProto(v.Authors)
			return []any{v.Name, age, historyclient.Byline(authors, v.By), v.Change, historyclient.UserAgents(authors), historyclient.AuditIDs(authors)}
		},
	}
}

// versions serves the history of objects. It shows an object only if the caller currently has permission to read it.
type versions struct {
	kind
	source Source
	prefix route.Prefix
	clock  clock.Clock
	rights *versionAuthorizer
	// acquireSlot is Config.AcquireHistorySlot.
	acquireSlot func(context.Context) (done func(), err error)
	authors     historyclient.AuthorsFunc
	search      gateway.SearchFunc
}

var _ interface {
	rest.Storage
	rest.Scoper
	rest.SingularNameProvider
	rest.ShortNamesProvider
	rest.Getter
	rest.Lister
} = (*versions)(nil)

func newVersions(cfg *Config, a *versionAuthorizer) *versions {
	return &versions{
		kind: objectVersions(cfg.Clock.Now), source: cfg.Source, prefix: cfg.Prefix, clock: cfg.Clock, rights: a,
		acquireSlot: cfg.AcquireHistorySlot, authors: cfg.Authors, search: cfg.Search,
	}
}

// NamespaceScoped implements rest.Scoper.
func (*versions) NamespaceScoped() bool { return true }

// Get implements rest.Getter.
func (s *versions) Get(ctx context.Context, name string, _ *metav1.GetOptions) (runtime.Object, error) {
	missing := apierrors.NewNotFound(v1alpha1.GroupVersion.WithResource(s.plural).GroupResource(), name)
	first, last := strings.Index(name, ":"), strings.LastIndex(name, ":")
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
		q.from.Revision, q.to.Revision = rev-1, rev // Also read the previous version, to compute the changes.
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
	if text, ok := searchOf(options); ok {
		return s.find(ctx, text, options)
	}
	q := query{namespace: request.NamespaceValue(ctx), limit: pageVersions}
	if options != nil {
		if err := q.parse(options, s.clock.Now()); err != nil {
			return nil, apierrors.NewBadRequest(err.Error())
		}
	}
	list, err := s.read(ctx, &q)
	if err != nil {
		return nil, asStatus(err)
	}
	return list, nil
}

func asStatus(err error) error {
	var known apierrors.APIStatus
	switch {
	case errors.As(err, &known):
		return &apierrors.StatusError{ErrStatus: known.Status()} // k8s.io/apiserver does not unwrap errors.
	case errors.Is(err, member.ErrNoTimestamps), errors.Is(err, member.ErrFromAfterTo), errors.Is(err, mvcc.ErrFutureRevision):
		return apierrors.NewBadRequest(err.Error())
	case errors.Is(err, rpctypes.ErrGRPCCorrupt):
		refusal := apierrors.NewServiceUnavailable("this member's data may be corrupt (alarm CORRUPT)")
		refusal.ErrStatus.Details = &metav1.StatusDetails{Causes: []metav1.StatusCause{{Type: v1alpha1.CauseMemberCorrupt}}}
		return refusal
	default:
		return apierrors.NewInternalError(err)
	}
}

// query selects the versions that a list request returns.
type query struct {
	// path is the resource's key path below --etcd-prefix, such as "pods". It is "" for all resources.
	path string
	// namespace and name restrict the query. An empty string matches all.
	namespace, name string
	from, to        member.Moment
	changed         bool
	limit           int
	selector        labels.Selector
	after           *continueToken
}

// continueToken marks where the next page of a list starts. It comes from the client, so it is not trusted.
type continueToken struct {
	From int64  `json:"from"`
	To   int64  `json:"to"`
	Key  []byte `json:"key"`
	// Revision is the revision of the last version that the previous page read. Key is that version's key.
	Revision int64 `json:"revision"`
}

// setResource restricts the query to the resource with the given kubectl name.
func (q *query) setResource(resource string) (err error) {
	q.path, err = route.PathOf(objects.Resource(resource))
	return err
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
	if strings.Contains(q.name, "/") || q.name != "" && q.path == "" {
		return errors.New(`the field selector "objectName" requires the field selector "resource", ` +
			"and must not contain a slash")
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
	q.from, q.to = member.Moment{Revision: q.after.From}, member.Moment{Revision: q.after.To}
	return nil
}

func (q *query) fields(all fields.Requirements, now time.Time) error {
	seen := map[string]string{}
	for _, r := range all {
		if r.Operator != selection.Equals && r.Operator != selection.DoubleEquals {
			return fmt.Errorf("field selector %s supports only the = operator", r.Field)
		}
		if before, ok := seen[r.Field]; ok && before != r.Value {
			return fmt.Errorf("field selector has conflicting values for %s", r.Field)
		}
		seen[r.Field] = r.Value
		var err error
		switch r.Field {
		case v1alpha1.FieldResource:
			err = q.setResource(r.Value)
		case v1alpha1.FieldObjectName:
			q.name = r.Value
		case v1alpha1.FieldFrom:
			q.from, err = moment(r.Value, now)
		case v1alpha1.FieldTo:
			q.to, err = moment(r.Value, now)
		case v1alpha1.FieldChanged:
			q.changed, err = strconv.ParseBool(r.Value)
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

// objectRef is the parsed key of a Kubernetes object.
type objectRef struct {
	path            string // the resource's path below the prefix
	namespace, name string
}

// objectRefOf parses a key. It returns nil if the key does not belong to an object.
func objectRefOf(prefix route.Prefix, key []byte) *objectRef {
	path, isObject := prefix.ResourceOf(key)
	if !isObject {
		return nil
	}
	r := &objectRef{path: string(path), name: string(key[len(prefix.ResourcePath(key)):])}
	if namespace, name, ok := strings.Cut(r.name, "/"); ok {
		r.namespace, r.name = namespace, name
	}
	return r
}

// keys returns the key range that r selects, in the form of an etcd Range request.
func (r objectRef) keys(prefix route.Prefix) (key, end []byte) {
	folder := strings.TrimSuffix(string(prefix), "/")
	for _, part := range []string{r.path, r.namespace} {
		if part != "" {
			folder += "/" + part
		}
	}
	if r.name != "" {
		return []byte(folder + "/" + r.name), nil
	}
	return []byte(folder + "/"), append([]byte(folder), '/'+1)
}

// errFull stops the read once a page is full.
var errFull = errors.New("stopped reading early: the list response has reached its page limit")

// page is one page of a list response while it is being built.
type page struct {
	*versions
	*query
	may     func(key []byte) (bool, error)
	list    v1alpha1.ObjectVersionList
	past    historyclient.Describer
	bytes   int
	scanned int
	marked  continueToken
}

// read returns one page of the versions that q selects.
func (s *versions) read(ctx context.Context, q *query) (*v1alpha1.ObjectVersionList, error) {
	may, err := s.rights.check(ctx, q)
	if err != nil {
		return nil, err
	}
	done, err := s.acquireSlot(ctx)
	if errors.Is(err, rpctypes.ErrGRPCCorrupt) {
		return nil, asStatus(err)
	}
	if err != nil {
		return nil, apierrors.NewTooManyRequests("too many concurrent reads of the history", 1)
	}
	defer done()
	p := &page{versions: s, query: q, may: may, past: historyclient.Describer{Authors: s.authors, Plain: func(_, value []byte) string {
		return fmt.Sprintf("%d bytes (not a Kubernetes object)", len(value))
	}}}
	p.list.Items = []v1alpha1.ObjectVersion{}
	r := p.span()
	if q.after != nil {
		// First finish the key at which the previous page stopped.
		rest := member.VersionsRequest{Key: q.after.Key, From: member.Moment{Revision: q.after.Revision}, To: q.to, Visible: p.visible}
		begin := func(h *member.VersionsHead) error {
			// This header describes a single key, but p.begin applies it to the whole list. h.Partly means that this
			// key's old versions are not kept. Its h.Since would then understate how far back a list of all resources
			// reaches, so clear the field.
			if h.Partly && q.path == "" {
				h.Since, h.SinceTime = 0, time.Time{}
			}
			return p.begin(h)
		}
		err = s.source.Versions(ctx, &rest, begin, func(v *member.PastVersion) error {
			return p.add(v, v.Rev.Main <= q.after.Revision)
		})
		r.Start = append(q.after.Key, 0)
	}
	if err == nil {
		err = s.source.Versions(ctx, &r, p.begin, func(v *member.PastVersion) error { return p.add(v, false) })
	}
	switch {
	case errors.Is(err, errFull):
		p.marked.From, p.marked.To = p.list.History.From, p.list.History.To
		token, err := json.Marshal(&p.marked)
		if err != nil {
			return nil, err
		}
		p.list.Continue = base64.RawURLEncoding.EncodeToString(token)
	case err != nil:
		return nil, err
	}
	return &p.list, nil
}

// span builds the VersionsRequest for the query's key range.
func (p *page) span() member.VersionsRequest {
	r := member.VersionsRequest{From: p.from, To: p.to, Changed: p.changed, Few: p.limit <= fewVersions, Visible: p.visible}
	at := objectRef{path: p.path, namespace: p.namespace, name: p.name}
	switch {
	case p.path == "":
		r.Namespace, at = p.namespace, objectRef{}
	case p.namespace == "" && objects.ScopeOf(p.path) != objects.ClusterWide:
		// The query gives no namespace, and any namespace may have an object with the requested name. Scan the whole
		// resource.
		at.name = ""
	}
	r.Key, r.End = at.keys(p.prefix)
	return r
}

// visible reports whether key matches the query and the user may read it. The scan skips all other keys, so they cannot
// leak through the page's continue token.
func (p *page) visible(key []byte) (bool, error) {
	if at := objectRefOf(p.prefix, key); at == nil || !p.wants(at) {
		return false, nil
	}
	return p.may(key)
}

func (p *page) begin(h *member.VersionsHead) error {
	p.list.ResourceVersion = strconv.FormatInt(h.Revision, 10)
	p.list.History = v1alpha1.HistoryRange{From: h.From, To: h.To, Since: h.Since, SinceTime: microTime(h.SinceTime), NotKept: h.NotKept}
	if p.after != nil {
		p.list.History.From = p.after.From
	}
	return nil
}

func microTime(t time.Time) *metav1.MicroTime {
	if t.IsZero() {
		return nil
	}
	return &metav1.MicroTime{Time: t}
}

// wants reports whether an object matches the query. Every scanned object needs this check, because a client can forge
// a continue token to make the scan start outside the query's key range.
func (q *query) wants(at *objectRef) bool {
	switch {
	case q.path == "" && historyclient.IsHeartbeat("", at.path),
		q.path != "" && q.path != at.path,
		q.name != "" && q.name != at.name:
		return false
	case q.namespace == "" || q.namespace == at.namespace:
		return true
	}
	return at.path == namespacesPath && at.name == q.namespace
}

// add appends v to the page, unless alreadyListed is set or the label selector excludes v. Either way, it remembers v
// in order to describe what the key's next version changed.
func (p *page) add(v *member.PastVersion, alreadyListed bool) error {
	p.scanned += len(v.Key) + len(v.Value)
	item, matchesLabels, err := p.toObjectVersion(v, objectRefOf(p.prefix, v.Key))
	if err != nil {
		return err
	}
	if !alreadyListed && matchesLabels {
		p.list.Items = append(p.list.Items, *item)
		p.bytes += len(v.Value)
	}
	p.marked.Key, p.marked.Revision = v.Key, v.Rev.Main
	if len(p.list.Items) >= p.limit || p.bytes >= pageBytes || p.scanned >= scanBytes {
		return errFull
	}
	return nil
}

// toObjectVersion converts v to the API's type. matchesLabels is true if v or the previous version matches the label
// selector.
func (p *page) toObjectVersion(v *member.PastVersion, at *objectRef) (item *v1alpha1.ObjectVersion, matchesLabels bool, err error) {
	version := &historypb.Version{
		Key: v.Key, Value: v.Value, Revision: v.Rev.Main, Version: v.Head.Version, CreateRevision: v.Head.Create, Deleted: v.Tombstone,
	}
	if !v.Time.IsZero() {
		version.Time = v.Time.UnixMilli()
	}
	told := p.past.Describe(version)
	resource := p.rights.resource(at.path).String()
	if resource == allResources.String() {
		resource = strings.ReplaceAll(at.path, "/", ".")
	}
	item = &v1alpha1.ObjectVersion{
		Resource: resource, ObjectName: at.name, Revision: v.Rev.Main, Time: microTime(v.Time),
		CreateRevision: v.Head.Create, Version: v.Head.Version, Change: told.Summary(),
	}
	item.Namespace, item.Name = at.namespace, fmt.Sprintf("%s:%s:%d", resource, at.name, v.Rev.Main)
	item.By, item.Authors = told.Managers(), v1alpha1.FromProto(told.Authors)
	matchesLabels = p.selector == nil || p.selector.Empty()
	for _, obj := range []*unstructured.Unstructured{p.past.Before, p.past.Object} {
		matchesLabels = matchesLabels || obj != nil && p.selector.Matches(labels.Set(obj.GetLabels()))
	}
	if v.Tombstone {
		return item, matchesLabels, nil
	}
	obj, err := objects.Decode(v.Value)
	if err != nil {
		item.Raw = v.Value
		return item, matchesLabels, nil
	}
	if len(objects.Losses(v.Value)) > 0 {
		item.Raw = v.Value
	}
	text, err := obj.MarshalJSON()
	item.Object = &runtime.RawExtension{Raw: text}
	return item, matchesLabels, err
}
