package console

import (
	"bytes"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"encoding/pem"
	"io"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

const token = "token-of-the-test"

// kube is a kube-apiserver.
type kube struct {
	url    string
	client *http.Client
}

// findCached returns the path of a cached file that matches pattern. If there is none, it skips the test and prints the
// given hint.
func findCached(t *testing.T, pattern, what string) string {
	t.Helper()
	cache := os.Getenv("PEBBLEDASH_CACHE")
	if cache == "" {
		home, err := os.UserHomeDir()
		require.NoError(t, err)
		cache = filepath.Join(home, ".cache", "pebbledash")
	}
	all, err := filepath.Glob(filepath.Join(cache, pattern))
	require.NoError(t, err)
	if len(all) == 0 {
		t.Skipf("there is no %s: %s", pattern, what)
	}
	return slices.Max(all)
}

// findKube returns the path of a kube-apiserver binary.
func findKube(t *testing.T) string {
	t.Helper()
	if dir := os.Getenv("KUBE_BIN"); dir != "" {
		return filepath.Join(dir, "kube-apiserver")
	}
	return findCached(t, "tools/kubernetes-*/bin/kube-apiserver", "cmd/pebbledash/e2e/kube/programs.sh")
}

// startKube runs a kube-apiserver on a store until the test ends.
func startKube(t *testing.T, binary, store string) *kube {
	t.Helper()
	dir := t.TempDir()
	urls, err := server.FreeURLs(1)
	require.NoError(t, err)
	u, err := url.Parse(urls[0])
	require.NoError(t, err)
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	require.NoError(t, err)
	der, err := x509.MarshalECPrivateKey(key)
	require.NoError(t, err)
	keyFile := filepath.Join(dir, "accounts.key")
	tokens := filepath.Join(dir, "tokens.csv")
	require.NoError(t, os.WriteFile(keyFile, pem.EncodeToMemory(&pem.Block{Type: "EC PRIVATE KEY", Bytes: der}), 0o600))
	require.NoError(t, os.WriteFile(tokens, []byte(token+",admin,1,system:masters\n"), 0o600))
	log, err := os.Create(filepath.Join(dir, "log"))
	require.NoError(t, err)
	defer log.Close()

	cmd := exec.Command(binary, "--etcd-servers="+store, "--bind-address=127.0.0.1", "--secure-port="+u.Port(),
		"--advertise-address=192.0.2.1", // kube-apiserver refuses a loopback address here
		"--cert-dir="+dir, "--token-auth-file="+tokens, "--authorization-mode=RBAC", "--service-cluster-ip-range=10.96.0.0/16",
		"--service-account-issuer=https://kubernetes.default.svc", "--service-account-key-file="+keyFile, "--service-account-signing-key-file="+keyFile)
	cmd.Stdout = log
	cmd.Stderr = log
	require.NoError(t, cmd.Start())
	t.Cleanup(func() {
		require.NoError(t, cmd.Process.Kill())
		_ = cmd.Wait()
		if t.Failed() {
			text, _ := os.ReadFile(log.Name())
			t.Logf("the log of kube-apiserver ends:\n%s", text[max(0, len(text)-1000):])
		}
	})

	k := &kube{url: "https://127.0.0.1:" + u.Port()}
	wait(t, "kube-apiserver is ready", func() bool {
		if k.client == nil {
			// kube-apiserver generates its own certificate.
			authority, err := os.ReadFile(filepath.Join(dir, "apiserver.crt"))
			roots := x509.NewCertPool()
			if err != nil || !roots.AppendCertsFromPEM(authority) {
				return false
			}
			k.client = &http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots, ServerName: "kubernetes.default.svc"}}}
		}
		code, _ := k.try(t, http.MethodGet, "/readyz", "", "")
		return code == http.StatusOK
	})
	return k
}

// wait polls a condition.
func wait(t *testing.T, what string, is func() bool) {
	t.Helper()
	require.Eventually(t, is, time.Minute, 100*time.Millisecond, what)
}

func (k *kube) try(t *testing.T, method, path, kind, body string) (code int, answer string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	r, err := http.NewRequestWithContext(ctx, method, k.url+path, strings.NewReader(body))
	require.NoError(t, err)
	r.Header.Set("Authorization", "Bearer "+token)
	r.Header.Set("Content-Type", kind)
	a, err := k.client.Do(r)
	if err != nil {
		return 0, err.Error()
	}
	defer a.Body.Close()
	text, err := io.ReadAll(a.Body)
	require.NoError(t, err)
	return a.StatusCode, string(text)
}

// do sends a request, and returns the resource version of the object in the response.
func (k *kube) do(t *testing.T, method, path, kind, body string) string {
	t.Helper()
	code, answer := k.try(t, method, path, kind, body)
	require.True(t, 200 <= code && code < 300, "%s %s: %s", method, path, answer)
	var object struct {
		Metadata struct{ ResourceVersion string }
	}
	require.NoError(t, json.Unmarshal([]byte(answer), &object))
	return object.Metadata.ResourceVersion
}

// create creates an object from JSON.
func (k *kube) create(t *testing.T, path, object string) string {
	t.Helper()
	return k.do(t, http.MethodPost, path+"?fieldManager=alice", "application/json", object)
}

// change applies a JSON merge patch to an object.
func (k *kube) change(t *testing.T, path, patch string) {
	t.Helper()
	k.do(t, http.MethodPatch, path+"?fieldManager=bob", "application/merge-patch+json", patch)
}

// put writes a key directly to the store.
func put(t *testing.T, store, key, value string) {
	t.Helper()
	encode := func(s string) string { return base64.StdEncoding.EncodeToString([]byte(s)) }
	a, err := http.Post(store+"/v3/kv/put", "application/json", bytes.NewBufferString(`{"key":"`+encode(key)+`","value":"`+encode(value)+`"}`))
	require.NoError(t, err)
	require.NoError(t, a.Body.Close())
	require.Equal(t, http.StatusOK, a.StatusCode)
}
