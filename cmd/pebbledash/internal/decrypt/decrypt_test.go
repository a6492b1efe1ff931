package decrypt

import (
	"context"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apiserver/pkg/storage/value"
	kmsapi "k8s.io/kms/apis/v2"
)

const (
	head     = "apiVersion: apiserver.config.k8s.io/v1\nkind: EncryptionConfiguration\n"
	rightKey = "cmlnaHQgcmlnaHQgcmlnaHQgcmlnaHQgcmlnaHQgcmk="
	wrongKey = "d3Jvbmcgd3Jvbmcgd3Jvbmcgd3Jvbmcgd3Jvbmcgd3I="
	keyList  = "{keys: [{name: k, secret: " + rightKey + "}]}"
)

// plugin is a KMS v2 plugin that leaves the data keys as they are.
type plugin struct {
	kmsapi.UnimplementedKeyManagementServiceServer
}

func (plugin) Status(context.Context, *kmsapi.StatusRequest) (*kmsapi.StatusResponse, error) {
	return &kmsapi.StatusResponse{Version: "v2", Healthz: "ok", KeyId: "1"}, nil
}

func (plugin) Encrypt(_ context.Context, r *kmsapi.EncryptRequest) (*kmsapi.EncryptResponse, error) {
	return &kmsapi.EncryptResponse{Ciphertext: r.Plaintext, KeyId: "1"}, nil
}

func (plugin) Decrypt(_ context.Context, r *kmsapi.DecryptRequest) (*kmsapi.DecryptResponse, error) {
	return &kmsapi.DecryptResponse{Plaintext: r.Ciphertext}, nil
}

func load(t *testing.T, text string) (*Keys, error) {
	t.Helper()
	path := filepath.Join(t.TempDir(), "encryption.yaml")
	require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
	return Load(t.Context(), path)
}

func resources(provider string) string {
	return "resources: [{resources: [secrets], providers: [{" + provider + "}, {identity: {}}]}]\n"
}

func TestProviders(t *testing.T) {
	socket := filepath.Join(t.TempDir(), "kms")
	l, err := new(net.ListenConfig).Listen(t.Context(), "unix", socket)
	require.NoError(t, err)
	srv := grpc.NewServer()
	kmsapi.RegisterKeyManagementServiceServer(srv, plugin{})
	go func() { _ = srv.Serve(l) }()
	defer srv.Stop()

	key := []byte("/k8s/secrets/shop/db")
	plain := []byte(`{"kind":"Secret"}`)
	spoil := strings.NewReplacer(rightKey, wrongKey, socket, socket+"-missing", "3m", "10ms")
	for provider, failure := range map[string]string{
		"aescbc: " + keyList: "aescbc:v1:k", "aesgcm: " + keyList: "aesgcm:v1:k", "secretbox: " + keyList: "secretbox:v1:k",
		"kms: {apiVersion: v2, name: p, timeout: 3m, endpoint: 'unix://" + socket + "'}": "the KMS plugin does not work",
	} {
		text := head + resources(provider)
		apiserver, err := load(t, text)
		require.NoError(t, err)
		stored, err := apiserver.transformers[schema.GroupResource{Resource: "secrets"}].TransformToStorage(t.Context(), plain, value.DefaultContext(key))
		require.NoError(t, err)

		keys, err := load(t, "\ufeff"+strings.ReplaceAll(text, "\n", "\r\n"))
		require.NoError(t, err)
		got, err := keys.Decrypt(t.Context(), key, stored)
		require.NoError(t, err, provider)
		require.Equal(t, plain, got)
		for n := len("k8s:enc:"); n < len(stored)-4; n++ {
			_, err := keys.Decrypt(t.Context(), key, stored[:n])
			require.Error(t, err, "%s cut to %d bytes", provider, n)
		}

		keys, err = load(t, spoil.Replace(text))
		require.NoError(t, err)
		_, err = keys.Decrypt(t.Context(), key, stored)
		require.ErrorContains(t, err, failure)
	}
}

func TestErrorsHideKeys(t *testing.T) {
	for _, text := range []string{
		resources("aescbc: " + keyList),
		"kind: EncryptionConfiguration\n" + resources("aescbc: "+keyList),
		head + resources("aescbc: "+keyList+", aesgcm: "+keyList),
		head + resources("aescbc: {keys: [{name: k, secret: "+rightKey+"x}]}"),
		head + resources("aescbc: {keys: [{name: k, secret:"+rightKey+"}]}"),
		rightKey,
	} {
		_, err := load(t, text)
		require.Error(t, err, text)
		require.NotContains(t, err.Error(), rightKey[:20])
	}
}

func TestNoTypoRevealsKey(t *testing.T) {
	refused := 0
	for _, valid := range []string{
		head + resources(`aescbc: {keys: [{name: k, secret: "`+rightKey+`"}]}`),
		head + "resources:\n- resources: [secrets]\n  providers:\n  - aesgcm:\n      keys:\n      - name: k\n        secret: " + rightKey + "\n",
	} {
		for i := range valid {
			for _, typo := range []string{"", " ", "\n", ":", " *", `"`, "{"} {
				if _, err := load(t, valid[:i]+typo+valid[i+1:]); err != nil {
					refused++
					for j := range len(rightKey) - 4 {
						require.NotContains(t, err.Error(), rightKey[j:j+4])
					}
				}
			}
		}
		_, err := Load(t.Context(), valid)
		require.ErrorContains(t, err, "not its content")
	}
	require.Greater(t, refused, 1000)
	_, err := load(t, head+resources("aescbc: {keys: [{name: k, secret:"+rightKey+"}]}"))
	require.ErrorContains(t, err, "unknown field: resources[0].providers[0].aescbc.keys[0].secret")
	_, err = Load(t.Context(), filepath.Join(t.TempDir(), "missing"))
	require.ErrorIs(t, err, os.ErrNotExist)
}
