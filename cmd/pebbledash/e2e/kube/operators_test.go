//go:build linux

package kube

import (
	"context"
	"encoding/base64"
	"errors"
	"io"
	"net/http"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"k8s.io/client-go/transport"

	"github.com/pebbledash/pebbledash/pkg/testing/kubeclient"
)

const (
	// storeUser is the user name with which the store calls kube-apiserver.
	storeUser = "pebbledash"
	// frontProxy is the common name in the certificate that kube-apiserver uses for forwarded requests.
	frontProxy = "front-proxy"

	operatorsPort = "2383"
	operatorsPath = "/apis/pebbledash.github.io/v1alpha1/"
)

// serveOperators makes the first member serve the operators' API for users of kube-apiserver.
func (c *cluster) serveOperators(t *testing.T, token string) {
	t.Helper()
	m := c.store[0]
	m.args = append(m.args, "--listen-operators-urls=https://127.0.0.1:"+operatorsPort,
		"--operators-kubeconfig="+c.creds.kubeconfig(t, "store", apiURL, token))
	if !slices.ContainsFunc(m.args, func(arg string) bool { return strings.HasPrefix(arg, "--cert-file=") }) {
		m.args = append(m.args, "--cert-file="+c.creds.path("server.crt"), "--key-file="+c.creds.path("server.key"))
	}
}

// installOperators applies the shipped manifest that makes kube-apiserver forward the operators' API to
// the store.
func (c *cluster) installOperators(t *testing.T) {
	t.Helper()
	manifest, err := os.ReadFile("../../../../manifests/operators/apiservice.yaml")
	if err != nil {
		t.Fatal(err)
	}
	ca, err := os.ReadFile(c.creds.path("ca.crt"))
	if err != nil {
		t.Fatal(err)
	}
	text := regexp.MustCompile(`caBundle:.*`).ReplaceAllString(string(manifest), "caBundle: "+base64.StdEncoding.EncodeToString(ca))
	// Make the Service an ExternalName for localhost. This cluster has no service routing, and a loopback address
	// cannot be an endpoint of a Service.
	text = strings.Replace(text, "spec:\n  ports:", "spec:\n  type: ExternalName\n  externalName: localhost\n  ports:", 1)
	c.kubectlIn(t, text, "apply", "-f", "-")
	c.kubectl(t, "create", "clusterrolebinding", "store-asks", "--clusterrole=system:auth-delegator", "--user="+storeUser)
	c.kubectl(t, "create", "rolebinding", "store-reads", "-n", "kube-system", "--role=extension-apiserver-authentication-reader", "--user="+storeUser)
	c.kubectl(t, "wait", "--for=condition=Available", "apiservice/v1alpha1.pebbledash.github.io", "--timeout=90s")
}

// testOperators calls the operators' API as users with and without permission.
func (c *cluster) testOperators(t *testing.T) {
	c.installOperators(t)
	c.kubectl(t, "create", "clusterrolebinding", "viewer", "--clusterrole=pebbledash-operators-view", "--user=viewer")

	var out string
	var err error
	poll(t, stepTimeout, "the viewer's permissions to take effect", func(context.Context) bool {
		out, err = c.tryKubectl(t, "", "get", "clustermembers,raftgroups,storedresources", "--as=viewer")
		return err == nil
	})
	for _, want := range []string{
		"clustermember.pebbledash.github.io/", "raftgroup.pebbledash.github.io/core",
		"storedresource.pebbledash.github.io/configmaps", "storedresource.pebbledash.github.io/apiservices.apiregistration.k8s.io",
	} {
		if !strings.Contains(out, want) {
			t.Errorf("the output lacks %s: %s", want, out)
		}
	}
	t.Run("rights", c.testOperatorsRights)
	t.Run("direct", c.testOperatorsDirectly)
	// The following tests are slow. They wait for cached authorization decisions to expire, and for
	// kube-aggregator, which takes minutes to retry.
	if !testing.Short() && c.layout.name == layouts[0].name {
		t.Run("revocation", c.testOperatorsRevocation)
		poll(t, 3*stepTimeout, "kubectl explain to work", func(context.Context) bool {
			out, err := c.tryKubectl(t, "", "explain", "storedresources.status", "--as=stranger")
			return err == nil && strings.Contains(out, "noOpWrites")
		})
	}
	c.kubectl(t, "delete", "apiservice", "v1alpha1.pebbledash.github.io")
}

// testOperatorsDirectly calls the member without going through kube-apiserver: first without a certificate, then with
// kube-aggregator's certificate.
func (c *cluster) testOperatorsDirectly(t *testing.T) {
	const member = "https://127.0.0.1:" + operatorsPort
	if code := newAPI(member, "", c.creds.ca).Status(t.Context(), operatorsPath+"clustermembers"); code != http.StatusUnauthorized {
		t.Errorf("a request that bypasses kube-apiserver got status %d, want 401", code)
	}
	proxy, err := transport.New(&transport.Config{TLS: transport.TLSConfig{
		CAFile: c.creds.path("ca.crt"), CertFile: c.creds.path("proxy.crt"), KeyFile: c.creds.path("proxy.key"),
	}})
	if err != nil {
		t.Fatal(err)
	}
	aggregator := kubeclient.Client{Base: member, HTTP: &http.Client{Transport: transport.NewAuthProxyRoundTripper("system:aggregator", "", nil, nil, proxy)}}
	for path, want := range map[string]int{
		"/openapi/v2": http.StatusOK, "/openapi/v3": http.StatusOK, operatorsPath + "clustermembers": http.StatusForbidden,
	} {
		if code := aggregator.Status(t.Context(), path); code != want {
			t.Errorf("kube-aggregator gets %d for %s, want %d", code, path, want)
		}
	}
}

// testOperatorsRights checks what each user of kube-apiserver may read through the operators' API. The package
// cmd/pebbledash/e2e/rights covers other callers.
func (c *cluster) testOperatorsRights(t *testing.T) {
	const ns = "tenant"
	// An earlier namespace of this name had a Secret that only the cluster's administrator may see.
	c.kubectl(t, "create", "namespace", ns)
	c.kubectl(t, "create", "secret", "generic", "planted-earlier", "-n", ns)
	c.kubectl(t, "delete", "namespace", ns)
	c.kubectl(t, "create", "namespace", ns)
	c.kubectl(t, "create", "configmap", "planted-config", "-n", ns)
	c.kubectl(t, "create", "secret", "generic", "planted-secret", "-n", ns)
	c.kubectl(t, "create", "secret", "generic", "planted-foreign", "-n", "kube-system")
	clients := []*api{c.apiAs("stranger"), c.apiAs(viewer), c.apiAs("reader"), c.apiAs("owner"), c.api}
	for user, role := range map[string]string{"reader": "view", "owner": "admin"} {
		c.kubectl(t, "create", "rolebinding", user, "-n", ns, "--clusterrole="+role, "--user="+user)
		poll(t, stepTimeout, "the rights of "+user, func(ctx context.Context) bool {
			return c.apiAs(user).Status(ctx, operatorsPath+"namespaces/"+ns+"/objectversions") == http.StatusOK
		})
	}
	const (
		own     = "namespaces/" + ns + "/objectversions"
		secrets = "resource=secrets"
	)
	var covered []string
	for _, row := range []struct{ path, fields, want string }{
		// want lists one result for each user: stranger, viewer, reader, owner and the cluster's administrator.
		{"clustermembers", "", "403 200 403 403 200"},
		{"controlplanes", "", "403 200 403 403 200"},
		{"raftgroups", "", "403 200 403 403 200"},
		{"storedresources", "", "403 200 403 403 200"},
		{own, "", "403 403 200+config 200+config+secret 200+config+earlier+earlier+secret"},
		{own, secrets, "403 403 403 200+secret 200+earlier+earlier+secret"},
		{own, secrets + ",objectName=planted-secret", "403 403 403 200+secret 200+secret"},
		{own + "/secrets:planted-secret:2", "", "403 403 403 404 404"},
		{"namespaces/kube-system/objectversions", secrets, "403 403 403 403 200+foreign"},
		{"objectversions", secrets + ",objectName=planted-foreign", "403 403 403 403 200+foreign"},
	} {
		var got []string
		for _, client := range clients {
			got = append(got, listTestObjects(t, client, operatorsPath+row.path, row.fields))
		}
		if got := strings.Join(got, " "); got != row.want {
			t.Errorf("%s %s: got %s, want %s", row.path, row.fields, got, row.want)
		}
		covered = append(covered, row.path)
	}
	discovery, err := c.api.get(t.Context(), operatorsPath)
	if err != nil || len(discovery.Resources) == 0 {
		t.Fatalf("the API names no resources: %v", err)
	}
	for _, resource := range discovery.Resources {
		if !slices.Contains(covered, resource.Name) {
			t.Errorf("the table has no row for the resource %s", resource.Name)
		}
	}
}

// apiAs returns a client that impersonates a user.
func (c *cluster) apiAs(user string) *api {
	as := *c.api
	as.HTTP = &http.Client{Transport: transport.NewImpersonatingRoundTripper(transport.ImpersonationConfig{UserName: user}, c.api.HTTP.Transport)}
	return &as
}

// listTestObjects lists the objects at the given API path. It returns the HTTP status code, followed by NAME for each
// object called "planted-NAME".
func listTestObjects(t *testing.T, client *api, path, fields string) string {
	t.Helper()
	list, err := client.get(t.Context(), path, "fieldSelector", fields)
	for _, code := range []int{http.StatusForbidden, http.StatusNotFound} {
		if kubeclient.HasCode(err, code) {
			return strconv.Itoa(code)
		}
	}
	if err != nil {
		t.Fatal(err)
	}
	found := []string{"200"}
	for i := range list.Items {
		if name := regexp.MustCompile(`planted-(\w+)`).FindStringSubmatch(list.Items[i].Metadata.Name); name != nil {
			found = append(found, name[1])
		}
	}
	return strings.Join(found, "+")
}

// testOperatorsRevocation removes the viewer's binding during a watch.
func (c *cluster) testOperatorsRevocation(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), stepTimeout)
	defer cancel()
	w, err := c.apiAs(viewer).watch(ctx, operatorsPath+"clustermembers", "allowWatchBookmarks", "true")
	if err != nil {
		t.Fatal(err)
	}
	defer w.close()
	c.kubectl(t, "delete", "clusterrolebinding", "viewer")
	var last event
	for last.Type != "ERROR" {
		if last, err = w.next(); err != nil {
			t.Fatalf("the watch ended without a Forbidden error: %v", err)
		}
	}
	if last.Object.Code != http.StatusForbidden {
		t.Errorf("the watch ended with %v, want status 403", last)
	}
	// If the client hung up before the end, kube-apiserver's proxy would log an aborted request.
	if after, err := w.next(); !errors.Is(err, io.EOF) {
		t.Errorf("after the error, the watch returned %v, %v; want its end", after, err)
	}
}
