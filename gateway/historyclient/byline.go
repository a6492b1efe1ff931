package historyclient

import (
	"slices"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"github.com/pebbledash/pebbledash/gateway/historypb"
	"github.com/pebbledash/pebbledash/gateway/objects"
)

// AuthorsFunc returns the users who may have written the version v. Normally, prev is the previous version of the same
// key. An implementation must also accept a prev that is nil or has a different key.
type AuthorsFunc func(prev, v *historypb.Version) []*historypb.Author

// Managers returns the names of the field managers that made the change.
func (r *Record) Managers() (names []string) {
	for _, m := range r.FieldManagers {
		names = append(names, m.String())
	}
	return names
}

// Controller reports whether a controller seems to have made the change, and returns a name for [Record.IsBy]. The name is empty
// if nothing is known but that a controller owns the object. obj is the changed or deleted object, or nil.
func (r *Record) Controller(obj *unstructured.Unstructured) (name string, ok bool) {
	hasOtherUser := func(prefixes ...string) bool {
		return slices.ContainsFunc(r.Authors, func(a *historypb.Author) bool {
			return a.Impersonator != "" || !slices.ContainsFunc(prefixes, func(p string) bool { return strings.HasPrefix(a.User, p) })
		})
	}
	switch {
	case hasOtherUser("system:apiserver", "system:kube-", "system:node:", "system:serviceaccount:"),
		slices.ContainsFunc(r.FieldManagers, func(m objects.Manager) bool { return objects.IsTool(m.Name) }):
		return "", false
	case len(r.FieldManagers) > 0:
		return r.FieldManagers[0].Name, true
	case obj == nil || metav1.GetControllerOf(obj) == nil:
		return "", false // A deletion has no field manager, and a service account may be that of a person's pipeline.
	case len(r.Authors) > 0:
		return r.Authors[0].User, true
	}
	return "", true
}

// Byline names the authors and the field managers of the change.
func (r *Record) Byline() string { return Byline(r.Authors, r.Managers()) }

// Byline names the authors and the field managers of a change, as in
// "alice [dev] from 10.0.0.7 with kubectl-edit". It is empty if there are none.
func Byline(authors []*historypb.Author, managers []string) string {
	tools := strings.Join(managers, ",")
	if len(authors) == 0 {
		return tools
	}
	text := joinWithOr(authors, describe)
	if !slices.ContainsFunc(authors, (*historypb.Author).GetExact) {
		text = "probably " + text
	}
	if tools != "" {
		text += " with " + tools
	}
	return text
}

// UserAgents returns the user agents of the authors.
func UserAgents(authors []*historypb.Author) string {
	return joinWithOr(authors, (*historypb.Author).GetUserAgent)
}

// AuditIDs returns the IDs of the authors' requests.
func AuditIDs(authors []*historypb.Author) string {
	return joinWithOr(authors, (*historypb.Author).GetAuditId)
}

func joinWithOr(authors []*historypb.Author, text func(*historypb.Author) string) string {
	var all []string
	for _, a := range authors {
		if s := text(a); s != "" {
			all = append(all, s)
		}
	}
	return strings.Join(all, " or ")
}

func describe(a *historypb.Author) string {
	text := a.User
	if a.Impersonator != "" {
		text = a.Impersonator + " as " + text
	}
	// Omit the groups that are obvious from the user's name, such as system:nodes for a node.
	groups := slices.DeleteFunc(slices.Clone(a.Groups), func(g string) bool {
		return g == "system:authenticated" || (g == "system:nodes" && strings.HasPrefix(a.User, "system:node:")) ||
			(strings.HasPrefix(g, "system:serviceaccounts") && strings.HasPrefix(a.User, "system:serviceaccount:"))
	})
	if len(groups) > 0 {
		text += " [" + strings.Join(groups, ",") + "]"
	}
	if a.Address != "" {
		text += " from " + a.Address
	}
	return text
}
