package production

import (
	"crypto/aes"
	"crypto/cipher"
	"encoding/base64"
	"os"
	"path/filepath"
	"regexp"
	"testing"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

func TestEncryptedNamespaceFromBackup(t *testing.T) {
	t.Parallel()
	const (
		key      = "/team-a/secrets/shop/db"
		password = "aHVudGVyMg=="
	)
	m := start(t)
	secret := make([]byte, 32)
	block, err := aes.NewCipher(secret)
	require.NoError(t, err)
	gcm, err := cipher.NewGCMWithRandomNonce(block)
	require.NoError(t, err)
	config := filepath.Join(t.TempDir(), "encryption.yaml")
	require.NoError(t, os.WriteFile(config, []byte(`apiVersion: apiserver.config.k8s.io/v1
kind: EncryptionConfiguration
resources:
- resources: [secrets]
  providers:
  - aesgcm: {keys: [{name: one, secret: "`+base64.StdEncoding.EncodeToString(secret)+`"}]}
`), 0o600))
	m.addPlane("/team-a")
	m.put(key, "k8s:enc:aesgcm:v1:one:"+string(gcm.Seal(nil, nil, []byte(object("Secret", "db", password)), []byte(key))))

	repository := "--repository=" + filepath.Join(t.TempDir(), "backups")
	m.run("backup", "create", repository)
	restore := []string{"backup", "restore", "latest", repository, "--scratch-dir=" + t.TempDir(), "-n", "shop"}
	m.wantFailure("--encryption-provider-config", restore...)
	restore = append(restore, "--encryption-provider-config="+config)
	require.Contains(t, m.run(restore...), password)
	m.wantFailure("its control planes are: /team-a", append(restore, "--etcd-prefix=/team")...)
}

func TestOneControlPlaneFromBackup(t *testing.T) {
	t.Parallel()
	m := start(t, "--etcd-prefix=/*")
	dir := t.TempDir()
	for _, prefix := range []string{"/a", "/a-neighbour"} {
		lease, err := m.Grant(t.Context(), 3600)
		require.NoError(t, err)
		m.addPlane(prefix)
		m.put(prefix+"/events/shop/e", "event of "+prefix, clientv3.WithLease(lease.ID))
	}
	_, err := m.RoleAdd(t.Context(), "neighbour")
	require.NoError(t, err)
	want, err := m.Get(t.Context(), "/a/", clientv3.WithPrefix())
	require.NoError(t, err)

	repository := "--repository=" + filepath.Join(dir, "backups")
	file := filepath.Join(dir, "a.db")
	data := filepath.Join(dir, "data")
	m.run("backup", "create", repository)
	restore := []string{"backup", "restore", "latest", repository, "--scratch-dir=" + dir, "--to-snapshot=" + file}
	m.wantFailure("must not be empty", append(restore, "--etcd-prefix=")...)
	m.wantFailure("no keys below /b", append(restore, "--etcd-prefix=/b")...)
	m.run(append(restore, "--etcd-prefix=/a")...)
	content, err := os.ReadFile(file)
	require.NoError(t, err)
	require.NotContains(t, string(content), "neighbour")

	m.run("snapshot", "restore", file, "--keep-revisions", "--data-dir="+data)
	restored := connect(t, server.Run(t, server.Config{Binary: target.Path, DataDir: data}))
	got, err := restored.Get(t.Context(), "/", clientv3.WithPrefix())
	require.NoError(t, err)
	require.Equal(t, want.Kvs, got.Kvs)
	require.Equal(t, want.Header.Revision, got.Header.Revision)
	leases, err := restored.Leases(t.Context())
	require.NoError(t, err)
	require.Len(t, leases.Leases, 1)
}

func TestRestoreSelection(t *testing.T) {
	t.Parallel()
	m := start(t, "--etcd-prefix=/*")
	dir := t.TempDir()
	repository := "--repository=" + filepath.Join(dir, "backups")
	moments := map[string]string{}
	for _, age := range []string{"early", "late"} {
		for _, folder := range []string{"/a/configmaps/shop/", "/a/configmaps/bank/", "/b/configmaps/shop/"} {
			m.put(folder+"c", object("ConfigMap", "c", folder+age))
		}
		moments[age] = regexp.MustCompile(`revision (\d+)`).FindStringSubmatch(m.run("backup", "create", repository))[1]
	}
	require.Contains(t, m.run("backup", "prune", repository, "--keep=1", "--dry-run"), "would remove 1 backups")
	for age, at := range moments {
		out := m.run("backup", "restore", repository, "--scratch-dir="+dir, "--at="+at, "-n", "shop", "--etcd-prefix=/a")
		require.Equal(t, []string{"text: /a/configmaps/shop/" + age}, regexp.MustCompile(`text: .*`).FindAllString(out, -1))
	}
	data := filepath.Join(dir, "data")
	m.wantFailure("works only with --to-snapshot or --namespace", "backup", "restore", "latest", repository, "--data-dir="+data, "--etcd-prefix=/a")
	require.NoDirExists(t, data)
}
