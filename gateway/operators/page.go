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
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apiserver/pkg/warning"

	"github.com/pebbledash/pebbledash/gateway"
	"github.com/pebbledash/pebbledash/gateway/historyclient"
	"github.com/pebbledash/pebbledash/gateway/internal/service/historysvc"
	"github.com/pebbledash/pebbledash/gateway/objects"
	"github.com/pebbledash/pebbledash/gateway/operators/v1alpha1"
	"github.com/pebbledash/pebbledash/storage/member"
)

const (
	// pageVersions is the maximum number of versions in one page of a list.
	pageVersions = 500
	// pageBytes limits the size of the items in one page. A page that reaches the limit ends early.
	pageBytes = 8 << 20
	// scanBytes limits how many bytes are read to fill one page. It bounds the work when a label selector matches few
	// objects.
	scanBytes = 64 << 20
)

// errFull stops the read once a page is full.
var errFull = errors.New("stopped reading early: the list response has reached its page limit")

// page is one page of a list response while it is being built.
type page struct {
	*versions
	*query
	user reader
	// head describes the last read of the history.
	head member.VersionsHead
	// since is the latest revision at which the user's right to any of the selected objects begins.
	since     int64
	list      v1alpha1.ObjectVersionList
	describer historyclient.Describer
	bytes     int
	scanned   int
	nextToken continueToken
}

// read returns one page of the versions that q selects.
func (s *versions) read(ctx context.Context, q *query) (*v1alpha1.ObjectVersionList, error) {
	user, err := s.authorizer.check(ctx, q)
	if err != nil {
		return nil, err
	}
	done, err := s.cfg.AcquireHistorySlot(ctx)
	if err != nil {
		return nil, slotError(err)
	}
	defer done()
	p := &page{versions: s, query: q, user: user}
	p.describer = historyclient.Describer{Authors: historysvc.AuthorsFor(user.direct, s.cfg.Authors), IsLimited: true}
	p.list.Items = []v1alpha1.ObjectVersion{}
	r := p.versionsRequest()
	if q.after != nil {
		// The previous page may have ended among the versions of a key. Read that key's remaining versions first.
		rest := member.VersionsRequest{Key: q.after.Key, From: member.Moment{Revision: q.after.Revision}, To: q.to, Visible: p.visible}
		begin := func(h *member.VersionsHead) error {
			// h describes a single key, but p.begin applies h to the whole list. If the history is disabled for that
			// key's resource (h.PartlyDisabled), h.Since is too recent for other resources. So clear h.Since if the
			// list covers all resources.
			if h.PartlyDisabled && q.path == "" {
				h.Start = 0
				h.StartTime = time.Time{}
				if len(h.Gaps) == 0 { // Otherwise h.Since is the end of the last gap, which applies to all resources.
					h.Since = 0
					h.SinceTime = time.Time{}
				}
			}
			return p.begin(h)
		}
		err = p.scan(ctx, &rest, begin, func(v *member.PastVersion) error {
			return p.add(v, v.Rev.Main <= q.after.Revision)
		})
		r.Start = append(q.after.Key, 0)
	}
	if err == nil {
		err = p.scan(ctx, &r, p.begin, func(v *member.PastVersion) error { return p.add(v, false) })
	}
	if tooEarly, ok := errors.AsType[historysvc.TooEarlyError](err); ok {
		return nil, apierrors.NewForbidden(resourceAt(q.path), q.name, tooEarly)
	}
	p.describeHistory()
	if p.list.History.Restricted {
		warning.AddWarning(ctx, "", historysvc.TooEarlyError{Since: p.since}.Error())
	}
	switch {
	case errors.Is(err, errFull):
		p.nextToken.From = p.list.History.From
		p.nextToken.To = p.list.History.To
		token, err := json.Marshal(&p.nextToken)
		if err != nil {
			return nil, err
		}
		p.list.Continue = base64.RawURLEncoding.EncodeToString(token)
	case err != nil:
		return nil, err
	}
	return &p.list, nil
}

// slotError converts an error of Config.AcquireHistorySlot to the status that the client gets.
func slotError(err error) error {
	if errors.Is(err, rpctypes.ErrGRPCCorrupt) {
		return asStatus(err)
	}
	return apierrors.NewTooManyRequests("too many concurrent reads of the history", 1)
}

// scan reads the versions that r selects, except for those from before the user's right.
func (p *page) scan(
	ctx context.Context, r *member.VersionsRequest, begin func(*member.VersionsHead) error, emit func(*member.PastVersion) error,
) error {
	if p.user.kube == nil {
		since := p.user.direct.ReadableSince(r.Key, r.End)
		p.since = max(p.since, since)
		return historysvc.VersionsSince(ctx, p.cfg.Source, since, r, begin, emit)
	}
	return p.cfg.Source.Versions(ctx, r, begin, func(v *member.PastVersion) error {
		since, err := p.user.kube.rightSince(ctx, p.query, *objectRefOf(p.prefix, v.Key), p.head.Revision)
		switch {
		case err != nil:
			return err
		case max(v.Rev.Main, p.head.From) >= since:
			return emit(v)
		case p.head.To < since:
			return historysvc.TooEarlyError{Since: since}
		}
		p.since = max(p.since, since)
		return nil
	})
}

// versionsRequest builds the VersionsRequest for the query's key range.
func (p *page) versionsRequest() member.VersionsRequest {
	r := member.VersionsRequest{From: p.from, To: p.to, ChangedOnly: p.changed, SmallBatches: p.limit <= historysvc.MaxFewVersions, Visible: p.visible}
	ref := objectRef{path: p.path, namespace: p.namespace, name: p.name}
	switch {
	case p.path == "":
		r.Namespace = p.namespace
		ref = objectRef{}
	case p.namespace == "" && objects.ScopeOf(p.path) != objects.ClusterWide:
		// Without a namespace, the name does not identify a single key. Scan the whole resource.
		ref.name = ""
	}
	r.Key, r.End = ref.keys(p.prefix)
	return r
}

// visible reports whether key matches the query and is readable by the user. The scan skips all other keys, so they
// cannot leak through the page's continue token.
func (p *page) visible(key []byte) (bool, error) {
	if ref := objectRefOf(p.prefix, key); ref == nil || !p.wants(ref) {
		return false, nil
	}
	return p.user.mayRead(key)
}

// describeHistory tells the client which period the list covers.
func (p *page) describeHistory() {
	h := &p.head
	if p.after != nil {
		h.From = p.after.From
	}
	isRestricted := historysvc.Restrict(h, p.since)
	p.list.ResourceVersion = strconv.FormatInt(h.Revision, 10)
	p.list.History = v1alpha1.HistoryRange{From: h.From, To: h.To, Since: h.Since, SinceTime: microTime(h.SinceTime), NotKept: h.NotKept}
	p.list.History.EtcdPrefix = string(p.prefix)
	p.list.History.Restricted = isRestricted
	if len(h.Gaps) > 0 {
		p.list.History.Start = h.Start
		p.list.History.StartTime = microTime(h.StartTime)
	}
	for _, g := range h.Gaps {
		gap := v1alpha1.HistoryGap{From: g.From, To: g.To, FromTime: microTime(g.FromTime), ToTime: microTime(g.ToTime)}
		p.list.History.Gaps = append(p.list.History.Gaps, gap)
	}
}

func (p *page) begin(h *member.VersionsHead) error {
	p.head = *h
	if p.after == nil && p.from != (member.Moment{}) && p.from.Revision == p.to.Revision && p.from.Time.Equal(p.to.Time) {
		// The list is the state at one moment. kubectl's table would not show that the moment is in a gap.
		period := historyclient.Period{Head: gateway.HeadOf(h), FromMillis: max(p.from.Time.UnixMilli(), 0), FormatTime: formatMillis}
		if err := period.CheckEnds(); err != nil {
			return apierrors.NewBadRequest(err.Error())
		}
	}
	return nil
}

func formatMillis(millis int64) string { return time.UnixMilli(millis).UTC().Format(time.RFC3339) }

func microTime(t time.Time) *metav1.MicroTime {
	if t.IsZero() {
		return nil
	}
	return &metav1.MicroTime{Time: t}
}

// add appends v to the page, unless alreadyListed is set or the label selector excludes v. It always remembers v, so
// that the key's next version can be compared with v.
func (p *page) add(v *member.PastVersion, alreadyListed bool) error {
	p.scanned += len(v.Key) + len(v.Value)
	record := p.describer.Describe(gateway.VersionOf(v))
	if !alreadyListed && p.matchesLabels() {
		item, err := p.toObjectVersion(v, record)
		if err != nil {
			return err
		}
		p.list.Items = append(p.list.Items, *item)
		// A decoded object can be much longer than its value. An item has its name twice.
		p.bytes += 2*len(v.Key) + len(item.Change) + len(item.Raw)
		if item.Object != nil {
			p.bytes += len(item.Object.Raw)
		}
	}
	p.nextToken.Key = v.Key
	p.nextToken.Revision = v.Rev.Main
	if len(p.list.Items) >= p.limit || p.bytes >= pageBytes || p.scanned >= scanBytes {
		return errFull
	}
	return nil
}

// matchesLabels reports whether the version that was described last, or its previous version, matches the label selector.
func (p *page) matchesLabels() bool {
	matches := func(obj *unstructured.Unstructured) bool {
		return obj != nil && p.selector.Matches(labels.Set(obj.GetLabels()))
	}
	return p.selector == nil || p.selector.Empty() || matches(p.describer.Before) || matches(p.describer.Object)
}

// toObjectVersion converts the version that was described last to the API's type.
func (p *page) toObjectVersion(v *member.PastVersion, record *historyclient.Record) (*v1alpha1.ObjectVersion, error) {
	ref := objectRefOf(p.prefix, v.Key)
	resource := resourceAt(ref.path).String()
	if resource == allResources.String() {
		resource = strings.ReplaceAll(ref.path, "/", ".")
	}
	item := &v1alpha1.ObjectVersion{
		Resource: resource, ObjectName: ref.name, Revision: v.Rev.Main, Time: microTime(v.Time),
		CreateRevision: v.Head.Create, Version: v.Head.Version, Change: record.Summary(),
	}
	item.Namespace = ref.namespace
	item.Name = fmt.Sprintf("%s:%s:%d", resource, ref.name, v.Rev.Main)
	item.By = record.Managers()
	item.Authors = v1alpha1.FromProto(record.Authors)
	if v.Tombstone {
		return item, nil
	}
	if !p.describer.IsComplete() {
		item.Raw = v.Value
		return item, nil
	}
	if len(objects.Losses(v.Value)) > 0 {
		item.Raw = v.Value
	}
	text, err := p.describer.Object.MarshalJSON()
	item.Object = &runtime.RawExtension{Raw: text}
	return item, err
}
