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
func (a *Action) Summary() string {
	text := Deleted
	if !a.IsFinished {
		text = "being deleted"
	}
	switch len(a.Deleted) {
	case 0: // The objects might not be among the selected changes.
		return text
	case 1:
		return text + ", with 1 object"
	}
	return fmt.Sprintf("%s, with %d objects", text, len(a.Deleted))
}

// Actions finds the actions among the changes of one control plane, and sets Record.Cause in the changes that follow
// from them.
//
// REQUIRES: the records are sorted by revision.
func Actions(prefix route.Prefix, records []*Record) (all []*Action) {
	namespaces := prefix.Root() + "namespaces/"
	definitions := prefix.Root() + "apiextensions.k8s.io/customresourcedefinitions/"
	running := map[string]*Action{} // by the key of the namespace or definition
	for _, r := range records {
		ref := search.ObjectRefOf(prefix, []byte(r.Key))
		if a := cmp.Or(running[r.Key], running[namespaces+string(ref.Namespace)], running[definitions+search.ResourceName(prefix, string(ref.Path))]); a != nil {
			r.Cause = a.Request.Revision
			if r.ChangeType == Deleted && r.Key == a.Request.Key {
				a.IsFinished = true
				delete(running, r.Key)
			} else if r.ChangeType == Deleted {
				a.Deleted = append(a.Deleted, r.Key)
			}
			continue
		}
		name := string(ref.Name)
		at := fmt.Sprintf("--at=%d", r.Revision-1)
		a := &Action{Request: r}
		switch {
		case !slices.ContainsFunc(r.Changes, changesDeletion):
			continue
		case r.Key == namespaces+name:
			a.UndoArgs = []string{"-n", name, at}
		case r.Key == definitions+name && !strings.HasPrefix(name, "-"):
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
