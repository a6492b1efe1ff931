package historyclient

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"github.com/pebbledash/pebbledash/gateway/historypb"
	"github.com/pebbledash/pebbledash/gateway/objects"
	"github.com/pebbledash/pebbledash/gateway/objects/search"
	"github.com/pebbledash/pebbledash/storage/route"
)

// The values of Record.ChangeType.
const (
	Created   = "created"
	Changed   = "changed"
	Deleted   = "deleted"
	Unchanged = "unchanged" // written with the same content
	Gap       = "gap"       // no version, but a gap in the history (see [Period.Gaps])
)

// Record describes one version of a key. The commands "history versions" and "history changes" print Records. Programs
// read the JSON form, so do not rename or remove fields.
type Record struct {
	Revision      int64             `json:"revision"`
	Time          *time.Time        `json:"time,omitempty"`
	Key           string            `json:"key"`
	ChangeType    string            `json:"what"`
	FieldManagers []objects.Manager `json:"by,omitempty"`
	// Authors lists the users who may have made the change. Only one of them actually made it.
	Authors []*historypb.Author `json:"authors,omitempty"`
	Changes []objects.Change    `json:"changes,omitempty"`
	// Note explains why Changes is empty or incomplete. For example, it may say that the value is not an object.
	Note string `json:"note,omitempty"`
	// Cause is the revision of the [Action] from which the change follows, or 0. [Actions] sets it.
	Cause int64 `json:"cause,omitempty"`
	// Gap is set if ChangeType is [Gap].
	Gap *GapBounds `json:"gap,omitempty"`

	// Millis is Time in milliseconds since 1970, or 0 if it is not known.
	Millis int64 `json:"-"`
	// condensed is set by [Record.Condense].
	condensed *condensed
}

// condensed holds the results of a Record's methods from before its changes were dropped.
type condensed struct {
	summary      string
	isOnlyStatus bool
}

// Condense drops the changes that [Actions] does not need, because they keep both decoded objects in memory. The results of
// the record's methods stay the same.
func (r *Record) Condense() {
	r.condensed = &condensed{strings.Clone(r.Summary()), r.OnlyStatus()}
	isAction := slices.ContainsFunc(r.Changes, changesDeletion)
	r.Changes = nil
	if isAction {
		r.Changes = []objects.Change{{Path: deletionPath}}
	}
}

const deletionPath = "metadata.deletionTimestamp"

func changesDeletion(c objects.Change) bool { return c.Path == deletionPath }

// Describer turns a sequence of versions into Records. It compares each version with the previous version of the same
// key.
type Describer struct {
	// Prefix is kube-apiserver's --etcd-prefix. It identifies the keys of Secrets.
	Prefix route.Prefix
	// Excerpt shortens a value that is not a Kubernetes object, for Record.Note. It is never called for a Secret. If it
	// is nil, the note gives only the value's size.
	Excerpt func(value []byte) string
	// Authors looks up the users who may have made a change. If it is nil, Describe uses Version.Authors.
	Authors AuthorsFunc
	// IsLimited makes Describe decode with objects.DecodeLimited, as a member must.
	IsLimited bool
	// Object is decoded from the version last passed to Describe. It is nil if that version is a deletion or cannot be
	// decoded.
	Object *unstructured.Unstructured
	// Before is like Object, but for the key's previous version.
	Before *unstructured.Unstructured

	key string
	// last is the version last passed to Describe.
	last *historypb.Version
	// lastKnown is set if the last version was decoded successfully or was a deletion.
	lastKnown bool
}

// Describe returns a [Record] of the change that produced v. It remembers v for the next call.
func (d *Describer) Describe(v *historypb.Version) *Record {
	if d.key != string(v.Key) {
		*d = Describer{Prefix: d.Prefix, Excerpt: d.Excerpt, Authors: d.Authors, IsLimited: d.IsLimited, key: string(v.Key)}
	}
	d.Before = d.Object
	r := &Record{Revision: v.Revision, Key: string(v.Key), ChangeType: Changed, Millis: v.Time, Authors: v.Authors}
	if d.Authors != nil {
		r.Authors = d.Authors(d.last, v)
	}
	// Check whether versions are missing between d.last and v. If so, the two must not be compared, because the
	// difference would include changes that v's author did not make.
	isGap := v.CreateRevision != d.last.GetCreateRevision() || v.Version > d.last.GetVersion()+1
	prevValue := d.last.GetValue()
	d.last = v
	r.Time = timeOf(v.Time)
	if v.Deleted {
		r.ChangeType = Deleted
		d.Object = nil
		d.lastKnown = true
		return r
	}
	prevKnown := d.lastKnown && !isGap
	decode := objects.Decode
	if d.IsLimited {
		decode = objects.DecodeLimited
	}
	obj, err := decode(v.Value)
	d.Object = obj
	d.lastKnown = err == nil
	if v.Version == 1 {
		r.ChangeType = Created
	}
	var enc *objects.EncryptedError
	switch {
	case errors.As(err, &enc) && !enc.IsPurged():
		r.Note = fmt.Sprintf("%d bytes, encrypted by kube-apiserver (%s)", len(v.Value), enc.Provider)
	case errors.Is(err, objects.ErrNotObject):
		r.Note = d.describeRaw(v)
	case err != nil && !errors.Is(err, objects.ErrMetadataOnly):
		r.Note = err.Error()
	case r.ChangeType == Created:
		r.FieldManagers = objects.Managers(nil, obj)
	case d.Before == nil || !prevKnown:
		r.Note = "the previous version is unknown"
	default:
		r.FieldManagers = objects.Managers(d.Before, obj)
		r.compare(d.Before, obj, prevValue, v.Value)
	}
	return r
}

// IsComplete reports whether Object is the whole version, and not nil or only its metadata.
func (d *Describer) IsComplete() bool { return d.lastKnown && d.Object != nil }

// describeRaw returns the note for a value that is not a Kubernetes object.
func (d *Describer) describeRaw(v *historypb.Version) string {
	switch {
	case d.Excerpt == nil:
		return fmt.Sprintf("%d bytes (not a Kubernetes object)", len(v.Value))
	case search.ObjectRefOf(d.Prefix, v.Key).IsSecret():
		return "no object"
	}
	return d.Excerpt(v.Value)
}

const unknownFieldsNote = "may differ in fields that this binary does not know"

// compare records the differences between two consecutive versions, given as objects and as stored values.
func (r *Record) compare(before, after *unstructured.Unstructured, beforeValue, afterValue []byte) {
	r.Changes = objects.Changes(before, after)
	switch {
	case len(r.Changes) > 0:
		if objects.OnlyStatus(r.Changes) && !slices.Equal(objects.Losses(beforeValue), objects.Losses(afterValue)) {
			r.Note = unknownFieldsNote
		}
	case objects.MayHideChange(beforeValue, afterValue):
		r.Note = unknownFieldsNote
	default:
		r.ChangeType = Unchanged
	}
}

// OnlyStatus reports whether a version changed nothing but the status.
func (r *Record) OnlyStatus() bool {
	if r.condensed != nil {
		return r.condensed.isOnlyStatus
	}
	return r.ChangeType == Unchanged || (r.Note == "" && len(r.Changes) > 0 && objects.OnlyStatus(r.Changes))
}

// maxSummaryChanges is the maximum number of changed fields that a summary lists.
const maxSummaryChanges = 3

// Summary returns a one-line description of the change.
func (r *Record) Summary() string {
	if r.condensed != nil {
		return r.condensed.summary
	}
	if r.Note != "" {
		return r.ChangeType + ": " + r.Note
	}
	if len(r.Changes) == 0 {
		return r.ChangeType
	}
	// Put the spec changes first, because the status changes only follow from them.
	all := slices.Clone(r.Changes)
	slices.SortStableFunc(all, func(a, b objects.Change) int { return cmp.Compare(weight(a), weight(b)) })
	var parts []string
	for _, c := range all[:min(len(all), maxSummaryChanges)] {
		parts = append(parts, c.String())
	}
	text := strings.Join(parts, ", ")
	if more := len(all) - maxSummaryChanges; more > 0 {
		text += fmt.Sprintf(", and %d more", more)
	}
	return text
}

func weight(c objects.Change) int {
	switch top, _, _ := strings.Cut(c.Path, "."); top {
	case "status":
		return 2
	case "metadata":
		return 1
	default:
		return 0
	}
}

// IsHeartbeat reports whether the key belongs to a resource whose changes are routine noise, such as Leases or Events.
// The root argument is kube-apiserver's --etcd-prefix, with a trailing slash.
func IsHeartbeat(root, key string) bool {
	resource, _, _ := strings.Cut(strings.TrimPrefix(key, root), "/")
	return slices.Contains(route.EphemeralResources(), resource)
}
