package console

import (
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/testing/certs"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// TestUsersAndEncryptedSecrets runs a kube-apiserver that encrypts Secrets, and has the audit webhook of the manual.
func TestUsersAndEncryptedSecrets(t *testing.T) {
	chromium := findChromium(t)
	apiserver := findKube(t)
	dir := t.TempDir()
	ca, err := certs.NewLasting(dir, "ca")
	require.NoError(t, err)
	require.NoError(t, ca.Issue("server", "server", "127.0.0.1"))
	require.NoError(t, ca.Issue("client", "kube-apiserver-etcd-client"))
	urls, err := server.FreeURLs(1)
	require.NoError(t, err)
	base := strings.Replace(urls[0], "http:", "https:", 1)
	store := server.Run(t, server.Config{Binary: server.PebbledashOnly(t).Path, Args: []string{
		"--console", "--listen-operators-urls=" + base, "--audit-webhook-allowed-cn=kube-apiserver-etcd-client",
		"--cert-file=" + ca.Path("server.crt"), "--key-file=" + ca.Path("server.key"), "--trusted-ca-file=" + ca.Path("ca.crt"),
	}})
	local := strings.NewReplacer("/etc/kubernetes/audit", dir, "https://10.0.0.1:2383", base,
		"/etc/kubernetes/pki/etcd/ca", ca.Path("ca"), "/etc/kubernetes/pki/apiserver-etcd-client", ca.Path("client"))
	read := func(name string) string {
		text, err := os.ReadFile("../../../../manifests/audit/" + name)
		require.NoError(t, err)
		return local.Replace(string(text))
	}
	for name, text := range map[string]string{
		"policy.yaml": read("policy.yaml"), "webhook.kubeconfig": read("webhook.kubeconfig"),
		"encryption.yaml": `{"apiVersion":"apiserver.config.k8s.io/v1","kind":"EncryptionConfiguration","resources":[{"resources":["secrets"],
			"providers":[{"aescbc":{"keys":[{"name":"key1","secret":"` + encode(strings.Repeat("k", 32)) + `"}]}}]}]}`,
	} {
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600))
	}
	flags := regexp.MustCompile(`(?m)^--.*`).FindAllString(read("kube-apiserver.flags"), -1)
	k := startKube(t, apiserver, store.Endpoint(), append(flags, "--encryption-provider-config="+filepath.Join(dir, "encryption.yaml"))...)

	const in = "/api/v1/namespaces/shop"
	k.create(t, "/api/v1/namespaces", `{"metadata":{"name":"shop"}}`)
	k.create(t, in+"/secrets", `{"metadata":{"name":"password"},"stringData":{"p":"hunter2"}}`)
	k.change(t, in+"/secrets/password", `{"stringData":{"p":"hunter3"}}`)
	k.create(t, in+"/configmaps", `{"metadata":{"name":"settings"}}`)
	k.do(t, http.MethodDelete, in+"/configmaps/settings", "application/json", `{}`)

	b := openProxy(t, chromium, "Last backup", base, "--cacert="+ca.Path("ca.crt"), "--cert="+ca.Path("client.crt"), "--key="+ca.Path("client.key"))
	const (
		user      = "admin [system:masters] from 127.0.0.1"
		encrypted = "encrypted by kube-apiserver (aescbc:v1:key1)"
	)
	// The events come in batches. Only they tell who has deleted an object.
	b.waitFor(`(fetch("changed?of=shop").then((r) => r.text()).then((text) => (window.history_ = text)),
		/admin[^<]*<.td><td class="deleted">/.test(window.history_))`)
	b.visit("changed?of=shop&by=admin", user+" with kubectl-create")
	require.Regexp(t, `configmaps/shop/settings\t(probably )?`+regexp.QuoteMeta(user)+`\tdeleted`, b.text())
	b.waitForText(encrypted)
	b.checkPage("users")
	b.click("configmaps/shop/settings", "audit ID")
	b.waitForText(user)
	b.checkPage("users-versions")

	b.visit("object?reveal=yes&key=/registry/secrets/shop/password", encrypted)
	b.requireAbsent("hunter", "aHVudGVy", "Show it")
	b.checkPage("encrypted")
	b.click("Its history", "changed: ")
	b.waitForText(encrypted)
	b.do(chromedp.Click(chromedp.CSS(`.versions a`)))
	b.waitForText("These versions cannot be compared")
	b.checkPage("encrypted-diff")
	b.visit("find?q=kind:secrets+app%3Dweb", "encrypted or damaged could not be searched: 1")
	b.visit("find?q=kind:secrets", "password")
}
