package s3_test

import (
	"io/fs"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"testing"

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
