package authors

import (
	"bytes"
	"cmp"
	"errors"
	"slices"
	"strings"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/labels"

	"github.com/pebbledash/pebbledash/gateway/historypb"
	"github.com/pebbledash/pebbledash/gateway/objects"
	"github.com/pebbledash/pebbledash/storage/auditlog"
)

// verdict is the degree of certainty that a request made a change.
type verdict int

const (
	noMatch verdict = iota
	// maybeMatch means that the request and the change agree in object, verb, field manager and time.
	maybeMatch
	// namedMatch means that the response carries the change's revision, or lists the object as deleted. This is not
	// proof, because a later no-op request can get the same response.
	namedMatch
	// certainMatch means that the response is proof that this request made the change.
	certainMatch
)

// change is a version of an object, together with its differences from the previous version.
type change struct {
	*historypb.Version
	// prev and cur hold the decoded object before and after the change. Each is nil if that version is absent, unknown
	// or encrypted.
	prev, cur *unstructured.Unstructured
	// managers are the field managers that made the change, if they are known.
	managers []objects.Manager
	// marksDeletion is set if a delete request marked the object for deletion without removing it.
	marksDeletion bool
}

func newChange(before, after *historypb.Version) *change {
	c := &change{Version: after, cur: decode(after)}
	// Use the earlier version only if it directly precedes the new one. If versions are missing in between, a
	// comparison would mix the changes of several users.
	if before != nil && bytes.Equal(before.Key, after.Key) &&
		(after.Deleted || (before.CreateRevision == after.CreateRevision && before.Version+1 == after.Version)) {
		c.prev = decode(before)
	}
	if c.cur != nil && (c.prev != nil || c.isCreation()) {
		c.managers = objects.Managers(c.prev, c.cur)
		c.marksDeletion = c.prev != nil && objects.MarksForDeletion(c.prev, c.cur)
	}
	return c
}

func decode(v *historypb.Version) *unstructured.Unstructured {
	if v.Deleted {
		return nil
	}
	obj, err := objects.DecodeLimited(v.Value)
	if err != nil && !errors.Is(err, objects.ErrMetadataOnly) {
		return nil
	}
	return obj
}

func (c *change) isCreation() bool { return !c.Deleted && c.Version.Version == 1 }

func (c *change) hasGeneratedName() bool { return c.cur == nil || c.cur.GetGenerateName() != "" }

// wasMarkedForDeletion reports whether the object was being deleted before the change.
func (c *change) wasMarkedForDeletion() bool {
	return c.prev != nil && c.prev.GetDeletionTimestamp() != nil
}

func (c *change) match(r *auditlog.Request) verdict {
	if obj := cmp.Or(c.cur, c.prev); obj != nil && !matchesUIDAndSelector(r, obj) {
		return noMatch
	}
	switch {
	case c.isCreation():
		return c.matchCreation(r)
	case c.Deleted:
		return c.matchRemoval(r)
	case r.Verb == auditlog.Update:
		return c.matchUpdate(r)
	case r.Verb == auditlog.Delete:
		return c.matchDeletionMark(r)
	}
	return noMatch
}

// matchesUIDAndSelector reports whether the object matches the request's UID and label selector.
func matchesUIDAndSelector(r *auditlog.Request, obj *unstructured.Unstructured) bool {
	if r.UID != "" && r.UID != string(obj.GetUID()) {
		return false
	}
	selector, err := labels.Parse(r.Selector)
	return err != nil || selector.Matches(labels.Set(obj.GetLabels()))
}

// matchRevision compares the revision in r's response with the change's revision. A response without a revision is
// inconclusive.
func (c *change) matchRevision(r *auditlog.Request) verdict {
	switch {
	case r.Revision == 0:
		return maybeMatch
	case r.Revision != c.Revision:
		return noMatch
	case c.isCreation() || c.Deleted:
		return certainMatch
	}
	return namedMatch
}

func (c *change) matchCreation(r *auditlog.Request) verdict {
	isUnnamed := strings.HasSuffix(r.Key, "/")
	if r.Verb != auditlog.Create || (isUnnamed && (!c.hasGeneratedName() || !c.allowsManager(r))) {
		return noMatch
	}
	return c.matchRevision(r)
}

func (c *change) matchUpdate(r *auditlog.Request) verdict {
	switch {
	case r.Wrote && r.Revision == c.Revision:
		return certainMatch
	case c.marksDeletion || (r.Revision == 0 && !c.allowsSubresource(r)):
		return noMatch
	case !c.allowsManager(r):
		// managedFields credits the change to a different field manager, which normally rules out r. But if a change
		// sets no field, kube-apiserver might record no manager for it. In that case r's client could have made the
		// change, and forged the other manager's entry.
		if r.Revision == c.Revision && c.setsNoField() {
			return maybeMatch
		}
		return noMatch
	case !c.managedFieldsConfirm(r):
		// r may be a patch that changed nothing. Its response would then carry the revision of someone else's write. So
		// r is at best a possible match.
		return min(c.matchRevision(r), maybeMatch)
	}
	return c.matchRevision(r)
}

// managedFieldsConfirm reports whether the object's managedFields confirm that the request made this change.
func (c *change) managedFieldsConfirm(r *auditlog.Request) bool {
	// Scaling leaves no timestamp in managedFields. So check only that scaling could have caused this change.
	if r.Subresource == "scale" {
		return c.prev != nil && c.cur != nil && c.allowsSubresource(r) && !c.setsNoField()
	}
	return len(c.managers) > 0 && slices.ContainsFunc(c.cur.GetManagedFields(), func(e metav1.ManagedFieldsEntry) bool {
		return e.Manager == r.Manager && e.Subresource == r.Subresource && e.Time != nil && e.Time.Unix() >= time.UnixMilli(r.Start).Unix()
	})
}

func (c *change) allowsManager(r *auditlog.Request) bool {
	return len(c.managers) == 0 || slices.ContainsFunc(c.managers, func(m objects.Manager) bool {
		return m.Name == r.Manager && m.Subresource == r.Subresource
	})
}

// setsNoField reports whether the change only removes fields or reorders the items of lists.
func (c *change) setsNoField() bool {
	changes := objects.Changes(c.prev, c.cur)
	return len(changes) > 0 && !slices.ContainsFunc(changes, func(d objects.Change) bool { return d.After != nil && !d.IsReordering() })
}

// allowsSubresource reports whether a write to r's subresource could have made this change.
func (c *change) allowsSubresource(r *auditlog.Request) bool {
	if c.prev == nil || c.cur == nil || len(c.managers) > 0 {
		return true
	}
	changesSpec := slices.ContainsFunc(objects.Changes(c.prev, c.cur), func(d objects.Change) bool {
		return d.Path == "spec" || strings.HasPrefix(d.Path, "spec.")
	})
	switch r.Subresource {
	case "status":
		return !changesSpec
	case "scale", "binding":
		return changesSpec
	}
	return true
}

// matchDeletionMark rates how likely it is that a delete request caused this update. In Kubernetes, a delete often just
// sets deletionTimestamp, which is stored as an update.
func (c *change) matchDeletionMark(r *auditlog.Request) verdict {
	// If the old or the new object is unavailable, we cannot tell whether deletionTimestamp is new.
	isUnknown := c.cur == nil || (c.prev == nil && c.cur.GetDeletionTimestamp() != nil)
	switch {
	case !isUnknown && !c.marksDeletion:
		// An eviction adds a condition to the pod's status before deleting the pod.
		if r.Subresource == "eviction" && c.prev != nil && len(c.managers) == 0 && objects.OnlyStatus(objects.Changes(c.prev, c.cur)) {
			return maybeMatch
		}
		return noMatch
	case r.Revision > c.Revision:
		// The request's response has a later revision than this change. The two can match only if the request wrote
		// twice. A delete with a grace period of 0 does that: it sets deletionTimestamp, and then removes the pod.
		if c.cur != nil {
			if grace := c.cur.GetDeletionGracePeriodSeconds(); grace == nil || *grace != 0 {
				return noMatch
			}
		}
		return maybeMatch
	case isUnknown:
		return min(c.matchRevision(r), maybeMatch)
	case c.isListedBy(r):
		return namedMatch
	}
	return c.matchRevision(r)
}

// isListedBy reports whether r is a deletecollection request that began the deletion of the changed object. This is the
// case if the response lists the object, and the object was not already terminating.
//
// REQUIRES: the caller has checked that the object matches r.UID and r.Selector.
func (c *change) isListedBy(r *auditlog.Request) bool {
	// A UID without a revision means that r was built from an item of a deletecollection response.
	return r.Revision == 0 && r.UID != "" && c.prev != nil && !c.wasMarkedForDeletion()
}

func (c *change) matchRemoval(r *auditlog.Request) verdict {
	hadFinalizers := c.prev != nil && (len(c.prev.GetFinalizers()) > 0 || hasNamespaceFinalizers(c.prev))
	switch r.Verb {
	case auditlog.Finalize:
		// The verb Finalize denotes an update after which a terminating object has no finalizers. If the object had
		// finalizers before, then this update cleared them and so caused the removal.
		if hadFinalizers {
			return certainMatch
		}
		return maybeMatch
	case auditlog.Remove:
		// The match is certain if r and the change have the same revision, or if r names this object's UID and was not
		// a dry run. The UID and the dry run have been checked earlier: the UID by change.match if c.prev is known, and
		// the dry run by event.requests if r.HadBodies is set.
		if (r.HadBodies && c.prev != nil) || r.Revision == c.Revision {
			return certainMatch
		}
		return maybeMatch
	case auditlog.Update:
		// The update might have cleared the last finalizer. Only the old object can rule that out.
		if r.Revision == 0 && (c.prev == nil || (c.wasMarkedForDeletion() && hadFinalizers)) {
			return maybeMatch
		}
	case auditlog.Delete:
		switch {
		case r.Revision != 0:
			return c.matchRevision(r)
		case c.wasMarkedForDeletion() && hadFinalizers:
			return noMatch
		case c.isListedBy(r):
			return namedMatch
		}
		return maybeMatch
	case auditlog.Create:
	}
	return noMatch
}

func hasNamespaceFinalizers(obj *unstructured.Unstructured) bool {
	finalizers, _, _ := unstructured.NestedStringSlice(obj.Object, "spec", "finalizers")
	return obj.GetKind() == "Namespace" && len(finalizers) > 0
}
