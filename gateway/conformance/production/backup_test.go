package production

import (
	"crypto/aes"
	"crypto/cipher"
	"encoding/base64"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestEncryptedNamespaceFromBackup(t *testing.T) {
	t.Parallel()
	const key, password = "/team-a/secrets/shop/db", "aHVudGVyMg=="
	m, secret := start(t), make([]byte, 32)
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
