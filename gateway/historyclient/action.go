package historyclient

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/pebbledash/pebbledash/gateway/historypb"
	"github.com/pebbledash/pebbledash/gateway/objects"
	"github.com/pebbledash/pebbledash/gateway/objects/search"
	"github.com/pebbledash/pebbledash/storage/route"
)

// An Action is one request together with the changes that controllers made because of it: the deletion of a namespace
// or of a CustomResourceDefinition.
type Action struct {
	// Request is the change that began the deletion. Its author is the action's author.
	Request *Record
	// Deleted holds the keys of the other objects that were deleted in consequence.
	Deleted []string
	// IsFinished is set if the deletion ended in the given period.
	IsFinished bool
	// UndoArgs are the arguments with which "pebbledash history apply" undoes the action.
	UndoArgs []string
}

// Summary returns a one-line description of the action.
func (a *Action) Summary() string { return a.SummaryWith(len(a.Deleted)) }

// SummaryWith is like Summary, for a caller that has counted the deleted objects itself.
func (a *Action) SummaryWith(numDeleted int) string {
	text := Deleted
	if !a.IsFinished {
		text = "being deleted"
	}
	switch numDeleted {
	case 0: // The objects might not be among the selected changes.
		return text
	case 1:
		return text + ", with 1 object"
	}
	return fmt.Sprintf("%s, with %d objects", text, numDeleted)
}

// CauseFolders returns the prefixes of the keys of namespaces and of definitions, in this order.
func CauseFolders(prefix route.Prefix) [2]string {
	return [2]string{prefix.Root() + "namespaces/", prefix.Root() + "apiextensions.k8s.io/customresourcedefinitions/"}
}

// CauseKeys returns the keys whose deletion can change an object: its own, its namespace's, and its definition's. If several
// are being deleted, the first counts.
func CauseKeys(prefix route.Prefix, key string) [3]string {
	folders := CauseFolders(prefix)
	ref := search.ObjectRefOf(prefix, []byte(key))
	return [3]string{key, folders[0] + string(ref.Namespace), folders[1] + search.ResourceName(prefix, string(ref.Path))}
}

// Actions finds the actions among the changes of one control plane, and sets Record.Cause in the changes that follow
// from them.
//
// REQUIRES: the records are sorted by revision.
func Actions(prefix route.Prefix, records []*Record) (all []*Action) {
	folders := CauseFolders(prefix)
	running := map[string]*Action{} // by the key of the namespace or definition
	for _, r := range records {
		causes := CauseKeys(prefix, r.Key)
		if a := cmp.Or(running[causes[0]], running[causes[1]], running[causes[2]]); a != nil {
			r.Cause = a.Request.Revision
			if r.ChangeType == Deleted && r.Key == a.Request.Key {
				a.IsFinished = true
				delete(running, r.Key)
			} else if r.ChangeType == Deleted {
				a.Deleted = append(a.Deleted, r.Key)
			}
			continue
		}
		name := string(search.ObjectRefOf(prefix, []byte(r.Key)).Name)
		at := fmt.Sprintf("--at=%d", r.Revision-1)
		a := &Action{Request: r}
		switch {
		case !slices.ContainsFunc(r.Changes, changesDeletion):
			continue
		case r.Key == folders[0]+name:
			a.UndoArgs = []string{"-n", name, at}
		case r.Key == folders[1]+name && !strings.HasPrefix(name, "-"):
			a.UndoArgs = []string{"customresourcedefinitions/" + name, name, "-A", at}
		default:
			continue
		}
		all = append(all, a)
		running[r.Key] = a
	}
	return all
}

// IsBy reports whether the named user or field manager may have made the change.
func (r *Record) IsBy(name string) bool {
	return slices.ContainsFunc(r.Authors, func(a *historypb.Author) bool { return a.User == name || a.Impersonator == name }) ||
		slices.ContainsFunc(r.FieldManagers, func(m objects.Manager) bool { return m.Name == name })
}

// FilterBy returns the changes of a user or field manager, and the changes that follow from them. It overwrites its
// argument. An empty name selects all changes.
//
// REQUIRES: [Actions] has seen the records.
func FilterBy(name string, records []*Record) []*Record {
	if name == "" {
		return records
	}
	selected := map[int64]bool{}
	return slices.DeleteFunc(records, func(r *Record) bool {
		if r.IsBy(name) {
			selected[r.Revision] = true
			return false
		}
		return !selected[r.Cause]
	})
}

// Fold returns the actions whose request is among the records, by that request. It also returns the records without
// those that follow from these actions.
func Fold(records []*Record, actions []*Action) (byRequest map[*Record]*Action, rest []*Record) {
	byRevision := map[int64]*Action{}
	for _, a := range actions {
		byRevision[a.Request.Revision] = a
	}
	byRequest = map[*Record]*Action{}
	for _, r := range records {
		if a := byRevision[r.Revision]; a != nil && a.Request == r {
			byRequest[r] = a
		}
		if a := byRevision[r.Cause]; a == nil || byRequest[a.Request] == nil {
			rest = append(rest, r)
		}
	}
	return byRequest, rest
}
