package console

import (
	"encoding/json"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/testing/controlplane"
	"github.com/pebbledash/pebbledash/pkg/testing/server/subprocess"
)

// kube is a kube-apiserver.
type kube struct{ *controlplane.APIServer }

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
func startKube(t *testing.T, binary, store string, flags ...string) *kube {
	t.Helper()
	api, err := controlplane.StartAPIServer(t.Context(), binary, t.TempDir(), append(flags, "--etcd-servers="+store)...)
	require.NoError(t, err)
	t.Cleanup(func() {
		require.NoError(t, api.Kill())
		if t.Failed() {
			t.Logf("the log of kube-apiserver ends:\n%s", subprocess.LogTail(api.LogPath))
		}
	})
	return &kube{api}
}

// wait polls a condition.
func wait(t *testing.T, what string, is func() bool) {
	t.Helper()
	require.Eventually(t, is, time.Minute, 100*time.Millisecond, what)
}

// do sends a request, and returns the resource version of the object in the response.
func (k *kube) do(t *testing.T, method, path, kind, body string) string {
	t.Helper()
	answer, err := k.Open(t.Context(), method, path, kind, body)
	require.NoError(t, err, "%s %s", method, path)
	defer answer.Body.Close()
	var object struct {
		Metadata struct{ ResourceVersion string }
	}
	require.NoError(t, json.NewDecoder(answer.Body).Decode(&object))
	return object.Metadata.ResourceVersion
}

// create creates an object from JSON.
func (k *kube) create(t *testing.T, path, object string) string {
	t.Helper()
	return k.do(t, http.MethodPost, path+"?fieldManager=kubectl-create", "application/json", object)
}

// change applies a JSON merge patch to an object.
func (k *kube) change(t *testing.T, path, patch string) {
	t.Helper()
	k.do(t, http.MethodPatch, path+"?fieldManager=kubectl-patch", "application/merge-patch+json", patch)
}
