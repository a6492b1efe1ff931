package historycmd

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"k8s.io/client-go/rest"
	clientcmdapi "k8s.io/client-go/tools/clientcmd/api"

	"github.com/pebbledash/pebbledash/gateway/objects"
	"github.com/pebbledash/pebbledash/gateway/objects/search"
	"github.com/pebbledash/pebbledash/gateway/operators/v1alpha1"
	"github.com/pebbledash/pebbledash/storage/route"
)

// If kube-apiserver answers with status 503, the error advises the user to register Pebbledash's aggregated API. The
// advice is left out if the cause is a corrupt member.
func TestUnavailableThroughKube(t *testing.T) {
	for details, wantAdvice := range map[string]bool{`{}`: true, `{"causes":[{"reason":"MemberCorrupt"}]}`: false} {
		s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Content-Type", "application/json")
			w.WriteHeader(http.StatusServiceUnavailable)
			fmt.Fprintf(w, `{"kind":"Status","apiVersion":"v1","status":"Failure","code":503,`+
				`"reason":"ServiceUnavailable","message":"any text","details":%s}`, details)
		}))
		t.Cleanup(s.Close)
		k, err := newKubeHistory(&rest.Config{Host: s.URL}, "/registry")
		require.NoError(t, err)
		_, err = k.find(t.Context(), search.Query{}, 1)
		require.ErrorContains(t, err, "any text")
		require.Equal(t, wantAdvice, strings.Contains(err.Error(), "register that API"), err)
	}
}

// A kubeconfig may use OIDC. Only a blank import registers that provider.
func TestKubeconfigWithOIDC(t *testing.T) {
	const neverContacted = "https://127.0.0.1"
	_, err := newKubeHistory(&rest.Config{Host: neverContacted, AuthProvider: &clientcmdapi.AuthProviderConfig{
		Name: "oidc", Config: map[string]string{"idp-issuer-url": neverContacted, "client-id": "kubectl"},
	}}, "/registry")
	require.NoError(t, err)
}

// Other clients may store keys below kube-apiserver's prefix. Such a key must neither fail the read, nor be taken for
// another key.
func TestForeignKeysThroughKube(t *testing.T) {
	k := kubeHistory{prefix: "/registry"}
	for want, v := range map[string]*v1alpha1.ObjectVersion{
		"/registry/My_App/a/b":             {Resource: "My_App", ObjectName: "b"},
		"/registry/example.com/My_App/a/b": {Resource: "My_App.example.com", ObjectName: "b"},
		"/registry/pods/a/../shop/web":     {Resource: "pods", ObjectName: "../shop/web"},
		"/registry/pods/a/web/":            {Resource: "pods", ObjectName: "web/"},
	} {
		t.Run(want, func(t *testing.T) {
			v.Namespace = "a"
			require.Equal(t, want, string(k.version(v).Key))
		})
	}
}

func TestKubeconfigErrorsHideTokens(t *testing.T) {
	f := kubeFlags{kubeconfig: filepath.Join(t.TempDir(), "kubeconfig")}
	for _, text := range []string{"users: [{name: u, user: {{token: hunter2}}}]", "users: [{name: u, user: {token: *hunter2}}]"} {
		require.NoError(t, os.WriteFile(f.kubeconfig, []byte(text), 0o600))
		_, err := f.config(io.Discard)
		require.ErrorContains(t, err, f.kubeconfig)
		require.NotContains(t, err.Error(), "hunter2")
	}
}

// The client derives a resource name from a key, and sends the name in a field selector. The server must map the name
// back to the same key path, such as example.com/widgets.
func TestResourceOfSelector(t *testing.T) {
	k := kubeHistory{prefix: "/registry"}
	for _, path := range []string{"deployments", "example.com/widgets", "v2.example.com/gadgets"} {
		target := objectKeyTarget(k.prefix, k.prefix.Join(path+"/shop/a"))
		got, err := route.PathOf(objects.Resource(k.resourceOf(&target)))
		require.NoError(t, err)
		require.Equal(t, path, got)
	}
}

// A check that a name exists asks for one version, unless it would have to skip some.
func TestCheckOfExistenceHasLimit(t *testing.T) {
	limits := make(chan string, 3)
	api := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		limits <- r.URL.Query().Get("limit")
		w.Header().Set("Content-Type", "application/json")
		_ = json.NewEncoder(w).Encode(v1alpha1.ObjectVersionList{})
	}))
	defer api.Close()
	k, err := newKubeHistory(&rest.Config{Host: api.URL}, "/registry")
	require.NoError(t, err)
	reader := historyReader{kube: k, ctx: t.Context()}
	for _, checked := range []target{{resource: "pods", fallback: &target{resource: "pods"}}, {resource: "pods", shallow: true}} {
		_, _, err = reader.mayExist(checked)
		require.NoError(t, err)
	}
	require.Equal(t, []string{"1", "1", ""}, []string{<-limits, <-limits, <-limits})
}

// A read through kube-apiserver comes in pages. If the history loses its oldest versions between two pages, the
// reader must report the history's new start.
func TestHistoryShrinksBetweenPages(t *testing.T) {
	api := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		page := v1alpha1.ObjectVersionList{History: v1alpha1.HistoryRange{From: 5, To: 5, Since: 9}}
		if !r.URL.Query().Has("continue") {
			page.History.Since = 2
			page.Continue = "more"
		}
		w.Header().Set("Content-Type", "application/json")
		_ = json.NewEncoder(w).Encode(page)
	}))
	defer api.Close()
	k, err := newKubeHistory(&rest.Config{Host: api.URL}, "/registry")
	require.NoError(t, err)
	var reader historyReader
	require.NoError(t, k.versions(t.Context(), &target{resource: "pods"}, nil, nil, false, reader.pinRevisions, nil))
	require.Contains(t, reader.coverageNote(), "begins at revision 9")
}

// A read of a namespace is incomplete if the members name withheld resources.
func TestWithheldThroughKube(t *testing.T) {
	for _, tc := range []struct{ answer, want string }{
		{`{"history":{}}`, ""},
		{`{"history":{"withheld":["secrets"]}}`, "secrets: you have no permission"},
	} {
		api := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Content-Type", "application/json")
			fmt.Fprint(w, tc.answer)
		}))
		t.Cleanup(api.Close)
		k, err := newKubeHistory(&rest.Config{Host: api.URL}, "/registry")
		require.NoError(t, err)
		hr := historyReader{ctx: t.Context(), kube: k}
		err = hr.checkComplete([]target{namespaceTarget("/registry", "shop")}, v1alpha1.WithheldExisting)
		if tc.want == "" {
			require.NoError(t, err)
		} else {
			require.ErrorContains(t, err, tc.want)
		}
	}
}
