package s3_test

import (
	"io"
	"io/fs"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/backup/s3"
)

// TestMissingCredentialsFile checks that a missing credentials file is not reported as fs.ErrNotExist. Callers
// would take that error to mean that an object is missing from the bucket.
func TestMissingCredentialsFile(t *testing.T) {
	server := httptest.NewServer(http.NotFoundHandler())
	defer server.Close()
	for _, name := range []string{"AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_WEB_IDENTITY_TOKEN_FILE"} {
		t.Setenv(name, "")
	}
	t.Setenv("AWS_EC2_METADATA_DISABLED", "true")
	t.Setenv("AWS_SHARED_CREDENTIALS_FILE", filepath.Join(t.TempDir(), "absent"))
	bucket, err := s3.New(s3.Config{Location: "s3://bucket", Endpoint: server.URL, Region: "r", Getenv: os.Getenv, Clock: clock.Real{}})
	require.NoError(t, err)
	_, err = bucket.Get(t.Context(), "REPOSITORY")
	require.ErrorContains(t, err, "absent")
	require.NotErrorIs(t, err, fs.ErrNotExist)
}

// The error for an unusable profile names the possible causes, and does not quote the file.
func TestUnusableProfile(t *testing.T) {
	server := httptest.NewServer(http.NotFoundHandler())
	defer server.Close()
	for _, name := range []string{"AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_PROFILE", "AWS_CONFIG_FILE"} {
		t.Setenv(name, "")
	}
	home := t.TempDir()
	file := filepath.Join(home, "credentials")
	t.Setenv("HOME", home)
	t.Setenv("AWS_EC2_METADATA_DISABLED", "true")
	t.Setenv("AWS_SHARED_CREDENTIALS_FILE", file)
	for cause, profile := range map[string]string{
		"syntax": "hunter2", "credential_process": "credential_process = false hunter2", "SSO": "sso_session = hunter2",
	} {
		require.NoError(t, os.WriteFile(file, []byte("[default]\n"+profile), 0o600))
		bucket, err := s3.New(s3.Config{Location: "s3://bucket", Endpoint: server.URL, Region: "r", Getenv: os.Getenv, Clock: clock.Real{}})
		require.NoError(t, err)
		_, err = bucket.Get(t.Context(), "REPOSITORY")
		require.ErrorContains(t, err, cause)
		require.NotContains(t, err.Error(), "hunter2")
	}
}

// A failed renewal does not fail a request while the old credentials are valid.
func TestFailedRenewal(t *testing.T) {
	now := clock.NewManual(time.Unix(1000, 0))
	var fetches atomic.Int64
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case r.URL.Path != "/credentials":
			_, _ = io.WriteString(w, "<ListBucketResult/>")
		case fetches.Add(1) == 1:
			// Return credentials that expired in 1970, so that minio-go tries to renew them on every request.
			_, _ = io.WriteString(w, `{"AccessKeyId":"a","SecretAccessKey":"b","Expiration":"1970-01-01T01:00:00Z"}`)
		default:
			w.WriteHeader(http.StatusServiceUnavailable)
		}
	}))
	defer server.Close()
	for _, name := range []string{
		"AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_PROFILE", "AWS_SHARED_CREDENTIALS_FILE",
		"AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
	} {
		t.Setenv(name, "")
	}
	t.Setenv("HOME", t.TempDir())
	t.Setenv("AWS_EC2_METADATA_DISABLED", "true")
	t.Setenv("AWS_CONTAINER_CREDENTIALS_FULL_URI", server.URL+"/credentials")
	bucket, err := s3.New(s3.Config{Location: "s3://bucket", Endpoint: server.URL, Region: "r", Getenv: os.Getenv, Clock: now})
	require.NoError(t, err)
	for range 2 {
		require.NoError(t, bucket.List(t.Context(), "", nil))
	}
	require.Greater(t, fetches.Load(), int64(1))
	now.Advance(time.Hour)
	require.ErrorContains(t, bucket.List(t.Context(), "", nil), "cannot get S3 credentials")
}
