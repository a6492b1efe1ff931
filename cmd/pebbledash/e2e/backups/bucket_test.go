package backups

import (
	"bytes"
	"context"
	"crypto/x509"
	"fmt"
	"io"
	"io/fs"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
	"github.com/pebbledash/pebbledash/storage/backup"
	"github.com/pebbledash/pebbledash/storage/backup/s3"
)

// TestWithBucket shares one S3 server among its subtests.
func TestWithBucket(t *testing.T) {
	if testing.Short() {
		t.Skip("starts an S3 server")
	}
	b := RunBucket(t)
	for name, test := range map[string]func(*testing.T, *Bucket){
		"objects": testObjects, "pages": testPages, "locks": testLocks, "credentials": testCredentials, "follow": testFollow,
		"keys": testKeys, "released": testReleased, "policies": testPolicies,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel() // The subtests mostly wait.
			test(t, b)
		})
	}
}

func newStore(t *testing.T, cfg s3.Config) *s3.Bucket {
	t.Helper()
	store, err := s3.New(cfg)
	require.NoError(t, err)
	return store
}

func put(ctx context.Context, store backup.Store, name string, content []byte) error {
	u, err := store.Put(ctx, name)
	if err != nil {
		return err
	}
	defer u.Abort()
	if _, err := u.Write(content); err != nil {
		return err
	}
	return u.Commit()
}

func list(ctx context.Context, store backup.Store) (map[string]int64, error) {
	all := map[string]int64{}
	return all, store.List(ctx, "", func(name string, size int64) error {
		all[name] += size
		return nil
	})
}

// testObjects writes and reads an empty, a small and a multipart object over TLS, while half of the requests fail.
func testObjects(t *testing.T, b *Bucket) {
	t.Helper()
	proxy := b.NewProxy(t)
	proxy.StartTLS()
	cfg := Config(proxy.URL, "objects")
	_, err := list(t.Context(), newStore(t, cfg))
	require.ErrorContains(t, err, "unknown authority")
	cfg.RootCAs = x509.NewCertPool()
	cfg.RootCAs.AddCert(proxy.Certificate())
	store := newStore(t, cfg)
	proxy.Fail(0.5)

	large := make([]byte, 17<<20)
	_, _ = rand.NewChaCha8([32]byte{}).Read(large) // Read never fails.
	sizes := map[string]int64{}
	for name, content := range map[string][]byte{"empty": {}, "a/small": []byte("small"), "a/b/large": large} {
		// Retry the whole upload, because the response that completes a multipart upload may be lost.
		Eventually(t, "an object is stored", func(ctx context.Context) error { return put(ctx, store, name, content) })
		for range 3 {
			in, err := store.Get(t.Context(), name)
			require.NoError(t, err)
			got, err := io.ReadAll(in)
			require.NoError(t, err)
			require.NoError(t, in.Close())
			require.True(t, bytes.Equal(content, got), name)
		}
		sizes[name] = int64(len(content))
	}
	abandoned, err := store.Put(t.Context(), "abandoned")
	require.NoError(t, err)
	_, err = abandoned.Write(large)
	require.NoError(t, err)
	for range 5 {
		got, err := list(t.Context(), store)
		require.NoError(t, err)
		require.Equal(t, sizes, got)
	}
	abandoned.Abort()
	require.NoError(t, store.Remove(t.Context(), []string{"empty", "missing"}))
	_, err = store.Get(t.Context(), "empty")
	require.ErrorIs(t, err, fs.ErrNotExist)
	require.Greater(t, proxy.Failed(), 5)
}

// testPages checks a listing that spans several pages. A cancelled listing must not look complete.
func testPages(t *testing.T, b *Bucket) {
	t.Helper()
	const n = 1010
	store := newStore(t, Config(b.URL, "pages"))
	var puts errgroup.Group
	puts.SetLimit(8)
	for i := range n {
		puts.Go(func() error { return put(t.Context(), store, fmt.Sprint(i), nil) })
	}
	require.NoError(t, puts.Wait())
	got, err := list(t.Context(), store)
	require.NoError(t, err)
	require.Len(t, got, n)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	require.ErrorIs(t, store.List(ctx, "", func(string, int64) error { cancel(); return nil }), context.Canceled)
}

func testLocks(t *testing.T, b *Bucket) {
	t.Helper()
	// Give the two lock holders wrong clocks that are years apart.
	early := Config(b.URL, "locks")
	late := Config(b.URL, "locks")
	manual := clock.NewManual(time.Unix(1e9, 0))
	early.Clock = manual
	late.Clock = clock.NewManual(time.Unix(3e9, 0))
	one := newStore(t, early)
	other := newStore(t, late)
	creating, err := one.Lock(t.Context(), backup.ToCreate)
	require.NoError(t, err)
	_, err = other.Lock(t.Context(), backup.ToPrune)
	require.ErrorIs(t, err, backup.ErrInUse)
	second, err := other.Lock(t.Context(), backup.ToCreate)
	require.NoError(t, err)
	require.NoError(t, second.Close())

	require.NoError(t, creating.Err())
	manual.Advance(time.Hour) // Pretend that the process was suspended for an hour.
	require.ErrorContains(t, creating.Err(), "could not be renewed")
	require.NoError(t, creating.Close())

	pruning, err := other.Lock(t.Context(), backup.ToPrune)
	require.NoError(t, err)
	for _, use := range []backup.LockPurpose{backup.ToCreate, backup.ToPrune} {
		_, err = one.Lock(t.Context(), use)
		require.ErrorIs(t, err, backup.ErrInUse)
	}
	require.NoError(t, pruning.Close())
	left, err := list(t.Context(), one)
	require.NoError(t, err)
	require.Empty(t, left)
}

// testCredentials runs a backup command with each source of S3 credentials. A mock replaces the AWS services that issue
// credentials for IAM roles.
func testCredentials(t *testing.T, b *Bucket) {
	t.Helper()
	roles := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch r.URL.Path {
		case "/latest/api/token", "/latest/meta-data/iam/security-credentials/":
			_, _ = io.WriteString(w, "role")
		case "/sts":
			fmt.Fprintf(w, `<AssumeRoleWithWebIdentityResponse xmlns="https://sts.amazonaws.com/doc/2011-06-15/"><AssumeRoleWithWebIdentityResult>
				<Credentials><AccessKeyId>%s</AccessKeyId><SecretAccessKey>%s</SecretAccessKey><Expiration>2100-01-01T00:00:00Z</Expiration></Credentials>
				</AssumeRoleWithWebIdentityResult></AssumeRoleWithWebIdentityResponse>`, AccessKey, SecretKey)
		default:
			fmt.Fprintf(w, `{"Code":"Success","AccessKeyId":%q,"SecretAccessKey":%q,"Expiration":"2100-01-01T00:00:00Z"}`, AccessKey, SecretKey)
		}
	}))
	defer roles.Close()
	home := t.TempDir()
	file := func(name, content string) string {
		require.NoError(t, os.WriteFile(filepath.Join(home, name), []byte(content), 0o600))
		return filepath.Join(home, name)
	}
	const (
		noInstance = "AWS_EC2_METADATA_DISABLED=true"
		accepted   = "is not a backup repository"
	)
	r := Repository{server.PebbledashOnly(t).Path, []string{"--repository=s3://" + BucketName + "/none", "--s3-endpoint=" + b.URL}}
	for _, c := range []struct {
		want string
		env  []string
	}{
		{accepted, Env()},
		{accepted, []string{noInstance, "AWS_PROFILE=p", "AWS_SHARED_CREDENTIALS_FILE=" + file("good", "[p]\naws_access_key_id="+AccessKey+"\naws_secret_access_key="+SecretKey)}},
		{accepted, []string{noInstance, "AWS_ENDPOINT_URL_STS=" + roles.URL + "/sts", "AWS_ROLE_ARN=role", "AWS_WEB_IDENTITY_TOKEN_FILE=" + file("token", "t")}},
		{accepted, []string{noInstance, "AWS_CONTAINER_CREDENTIALS_FULL_URI=" + roles.URL + "/container"}},
		{accepted, []string{"AWS_EC2_METADATA_SERVICE_ENDPOINT=" + roles.URL}},
		{"signature", append(Env(), "AWS_SECRET_ACCESS_KEY=wrong-"+SecretKey)},
		{"check the file's syntax", []string{noInstance, "AWS_SHARED_CREDENTIALS_FILE=" + file("bad", "[default]\n"+SecretKey)}},
		{"found no S3 credentials", []string{noInstance}},
	} {
		cmd := r.Command(t.Context(), "list")
		cmd.Env = append(c.env, "HOME="+home)
		out, err := cmd.CombinedOutput()
		require.Error(t, err)
		require.Contains(t, string(out), c.want, c.env)
		require.NotContains(t, string(out), SecretKey)
	}
	_, err := r.At("http://user:"+SecretKey+"@"+b.URL[len("http://"):]).Try(t.Context(), "list")
	require.ErrorContains(t, err, "without credentials")
	require.NotContains(t, err.Error(), SecretKey)
}
