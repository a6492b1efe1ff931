package operators

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apiserver/pkg/authentication/user"
	"k8s.io/apiserver/pkg/authorization/authorizer"
	"k8s.io/apiserver/pkg/endpoints/request"

	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/route"
)

// reusedNames is a store in which the namespace shop is created again at revision 7, and its Secret db at 8 and 10.
type reusedNames struct {
	Source
	// isPlaneReused is set if the whole control plane is created again at revision 7.
	isPlaneReused bool
}

func (s reusedNames) Versions(
	_ context.Context, r *member.VersionsRequest, begin func(*member.VersionsHead) error, emit func(*member.PastVersion) error,
) error {
	// A version without a creation is a deletion.
	all := []struct {
		key               string
		revision, created int64
	}{
		{"namespaces/shop", 2, 2},
		{"namespaces/shop", 6, 0},
		{"namespaces/shop", 7, 7},
		{"secrets/closed/db", 4, 4},
		{"secrets/closed/db", 5, 0},
		{"secrets/shop/db", 3, 3},
		{"secrets/shop/db", 5, 0},
		{"secrets/shop/db", 8, 8},
		{"secrets/shop/db", 9, 0},
		{"secrets/shop/db", 10, 10},
		{"secrets/shop/db", 11, 10},
	}
	head := member.VersionsHead{Revision: 11, From: r.From.Revision, To: cmp.Or(r.To.Revision, 11)}
	err := begin(&head)
	for i, row := range all {
		var v member.PastVersion
		v.Key = []byte("/registry/" + row.key)
		if s.isPlaneReused && row.key == "namespaces/shop" {
			v.Key = []byte("/registry/" + route.MarkerPath)
		}
		v.Rev.Main = row.revision
		v.Head.Create = row.created
		v.Tombstone = row.created == 0
		isReplaced := v.Tombstone || (i+1 < len(all) && all[i+1].key == row.key && all[i+1].revision <= head.From)
		isSelected := mvcc.SpanOf(r.Key, r.End).Contains(v.Key) && row.revision <= head.To && (row.revision > head.From || !isReplaced)
		if err == nil && isSelected && r.Visible != nil {
			isSelected, err = r.Visible(v.Key)
		}
		if err == nil && isSelected {
			err = emit(&v)
		}
	}
	return err
}

func TestRightReachesBackToCreationOfItsScope(t *testing.T) {
	const successor = " in a new control plane"
	// A user's name has the namespace and the object to which the user's right is limited.
	rbac := authorizer.AuthorizerFunc(func(_ context.Context, a authorizer.Attributes) (authorizer.Decision, string, error) {
		namespace, name, _ := strings.Cut(strings.TrimSuffix(a.GetUser().GetName(), successor), "/")
		if (namespace == "*" || namespace == a.GetNamespace()) && (name == "*" || name == a.GetName()) {
			return authorizer.DecisionAllow, "", nil
		}
		return authorizer.DecisionNoOpinion, "", nil
	})
	source := new(reusedNames)
	s := &versions{
		cfg:        &Config{Source: source, AcquireHistorySlot: func(context.Context) (func(), error) { return func() {}, nil }},
		authorizer: &versionAuthorizer{chooser: &planeChooser{planes: route.NewPlanes("/registry"), source: source}, kube: rbac},
	}
	for _, c := range []struct {
		user, path, namespace, name string
		from, to                    int64
		want                        string
	}{
		{"*/*", "", "shop", "", 0, 0, "2 6 7 3 5 8 9 10 11"},
		{"*/*", "secrets", "closed", "db", 4, 4, "4"},
		{"*/*" + successor, "secrets", "", "", 0, 0, "8 9 10 11 since 7"},
		{"shop/*", "", "shop", "", 0, 0, "7 8 9 10 11 since 7"},
		{"shop/*", "", "", "", 0, 0, "7 8 9 10 11 since 7"},
		{"shop/*", "secrets", "shop", "", 3, 0, "8 9 10 11 since 7"},
		{"shop/*", "secrets", "shop", "", 3, 3, "forbidden"},
		{"shop/*", "secrets", "shop", "db", 8, 0, "8 9 10 11"},
		{"shop/*", "namespaces", "", "shop", 0, 0, "7 since 7"},
		{"shop/db", "secrets", "shop", "db", 0, 0, "10 11 since 10"},
		{"shop/db", "secrets", "shop", "db", 8, 8, "forbidden"},
		{"*/db", "secrets", "shop", "db", 10, 0, "10 11"},
		{"*/db", "secrets", "closed", "db", 0, 0, "forbidden"},
		{"closed/*", "secrets", "closed", "", 0, 0, "forbidden"},
	} {
		source.isPlaneReused = strings.HasSuffix(c.user, successor)
		q := query{path: c.path, namespace: c.namespace, name: c.name, limit: pageVersions}
		q.from.Revision = c.from
		q.to.Revision = c.to
		list, err := s.read(request.WithUser(t.Context(), &user.DefaultInfo{Name: c.user}), &q)
		if c.want == "forbidden" {
			require.True(t, apierrors.IsForbidden(err), "%+v: %v", c, err)
			require.ErrorContains(t, err, "your right to read this history begins")
			continue
		}
		require.NoError(t, err, "%+v", c)
		var got []string
		for _, v := range list.Items {
			got = append(got, fmt.Sprint(v.Revision))
		}
		if list.History.Restricted {
			got = append(got, fmt.Sprint("since ", list.History.Since))
		}
		require.Equal(t, c.want, strings.Join(got, " "), "%+v", c)
	}
}
