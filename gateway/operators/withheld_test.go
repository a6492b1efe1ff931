package operators

import (
	"context"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
	"k8s.io/apimachinery/pkg/apis/meta/internalversion"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apiserver/pkg/authentication/user"
	"k8s.io/apiserver/pkg/authorization/authorizer"
	"k8s.io/apiserver/pkg/endpoints/request"

	"github.com/pebbledash/pebbledash/gateway/operators/v1alpha1"
	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/route"
)

// changedObjects is a history from revision 2 to 3. Each entry has a key, and its values at both revisions.
type changedObjects struct {
	Source
	all [][3]string
}

func (c changedObjects) Versions(
	_ context.Context, r *member.VersionsRequest, begin func(*member.VersionsHead) error, emit func(*member.PastVersion) error,
) error {
	err := begin(&member.VersionsHead{From: 2, To: 3})
	for _, object := range c.all {
		isVisible := false
		if err == nil {
			isVisible, err = r.Visible([]byte(object[0]))
		}
		for i, value := range object[1:] {
			v := new(member.PastVersion)
			v.Key = []byte(object[0])
			v.Value = []byte(value)
			v.Rev.Main = int64(2 + i)
			v.Tombstone = value == ""
			if isVisible && err == nil && (i > 0 || value != "") {
				err = emit(v)
			}
		}
	}
	return err
}

// The user may list only Deployments, and learns which other resources have changes that matter.
func TestWithheldResources(t *testing.T) {
	rbac := authorizer.AuthorizerFunc(func(_ context.Context, a authorizer.Attributes) (authorizer.Decision, string, error) {
		if a.GetResource() == "deployments" {
			return authorizer.DecisionAllow, "", nil
		}
		return authorizer.DecisionNoOpinion, "", nil
	})
	object := func(metadata, rest string) string {
		return fmt.Sprintf(`{"apiVersion":"v1","kind":"K","metadata":{"name":"a"%s}%s}`, metadata, rest)
	}
	source := changedObjects{all: [][3]string{
		{"/registry/configmaps/shop/created", "", object("", "")},
		{"/registry/deployments/shop/deleted", object("", ""), ""},
		{"/registry/pods/shop/controlled", object(`,"ownerReferences":[{"controller":true}]`, ""), ""},
		{"/registry/resourcequotas/shop/status", object("", ""), object("", `,"status":{"used":1}`)},
		{"/registry/roles/shop/changed", object("", ""), object("", `,"rules":[1]`)},
		{"/registry/secrets/shop/encrypted", "k8s:enc:aescbc:v1:key1:x", ""},
		{"/registry/serviceaccounts/bank/elsewhere", object("", ""), ""},
	}}
	s := &versions{
		cfg:        &Config{Source: source, Clock: clock.Real{}, AcquireHistorySlot: func(context.Context) (func(), error) { return func() {}, nil }},
		authorizer: &versionAuthorizer{chooser: &planeChooser{planes: route.NewPlanes("/registry")}, kube: rbac},
	}
	ctx := request.WithNamespace(request.WithUser(t.Context(), &user.DefaultInfo{Name: "bob"}), "shop")
	scheme := runtime.NewScheme()
	require.NoError(t, v1alpha1.AddToScheme(scheme))
	for which, want := range map[string][]string{
		v1alpha1.WithheldExisting: {"roles.rbac.authorization.k8s.io", "secrets"},
		v1alpha1.WithheldAll:      {"configmaps", "roles.rbac.authorization.k8s.io", "secrets"},
	} {
		_, _, err := scheme.ConvertFieldLabel(v1alpha1.GroupVersion.WithKind("ObjectVersion"), v1alpha1.FieldWithheld, which)
		require.NoError(t, err)
		got, err := s.List(ctx, &internalversion.ListOptions{FieldSelector: fields.ParseSelectorOrDie("changed=true,withheld=" + which)})
		require.NoError(t, err)
		require.Equal(t, want, got.(*v1alpha1.ObjectVersionList).History.Withheld)
		require.Empty(t, got.(*v1alpha1.ObjectVersionList).Items)
	}
}
