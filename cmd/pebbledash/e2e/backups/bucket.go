package backups

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/testing/ports"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
	"github.com/pebbledash/pebbledash/storage/backup/s3"
)

// The name and the credentials of the bucket that RunBucket creates.
const (
	BucketName = "backups"
	AccessKey  = "test-access-key"
	SecretKey  = "test-secret-key"
)

// hangTimeout is how long a test waits before it assumes a hang. A killed command leaves its lock in the repository, so
// the wait must be long enough for that lock to expire.
const hangTimeout = 5 * time.Minute

// Bucket is a running S3 server with an empty bucket.
type Bucket struct {
	// URL is the server's endpoint.
	URL string
}

// Env returns environment variables that hold the bucket's credentials and disable EC2 metadata lookups.
func Env() []string {
	return []string{"AWS_ACCESS_KEY_ID=" + AccessKey, "AWS_SECRET_ACCESS_KEY=" + SecretKey, "AWS_EC2_METADATA_DISABLED=true"}
}

// Config returns the S3 configuration for the objects under prefix in the test bucket, reached at endpoint.
func Config(endpoint, prefix string) s3.Config {
	env := map[string]string{"AWS_ACCESS_KEY_ID": AccessKey, "AWS_SECRET_ACCESS_KEY": SecretKey}
	return s3.Config{
		Location: s3.Scheme + BucketName + "/" + prefix, Endpoint: endpoint, PathStyle: true,
		Getenv: func(name string) string { return env[name] }, Clock: clock.Real{},
	}
}

func findWeed() (string, error) {
	if path, err := exec.LookPath("weed"); err == nil {
		return path, nil
	}
	cache := cmp.Or(os.Getenv("PEBBLEDASH_CACHE"), filepath.Join(os.Getenv("HOME"), ".cache/pebbledash"))
	return exec.LookPath(filepath.Join(cache, "tools/seaweedfs-4/bin/weed"))
}

// RunBucket starts SeaweedFS, which runs until the test ends. If SeaweedFS is not installed, the test is skipped.
func RunBucket(tb testing.TB) *Bucket {
	tb.Helper()
	weed, err := findWeed()
	if err != nil {
		tb.Skip("needs SeaweedFS: run cmd/pebbledash/e2e/backups/install.sh")
	}
	dir := tb.TempDir()
	identities := filepath.Join(dir, "s3.json")
	require.NoError(tb, os.WriteFile(identities, fmt.Appendf(nil,
		`{"identities":[{"name":"test","credentials":[{"accessKey":%q,"secretKey":%q}],"actions":["Admin","Read","Write","List"]}],`+
			`"kms":{"default_provider":"local","providers":{"local":{"type":"local","enableOnDemandCreate":true}}}}`,
		AccessKey, SecretKey), 0o600))
	args := []string{
		"-logtostderr", "server", "-dir=" + dir, "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-master.telemetry=false", "-master.peers=none",
		"-master.volumeSizeLimitMB=1024", "-volume.max=100", "-volume.minFreeSpace=100MiB",
		"-filer", "-filer.localSocket=" + filepath.Join(dir, "f"), "-s3", "-s3.localSocket=" + filepath.Join(dir, "s"),
		"-s3.config=" + identities, "-s3.port.iceberg=0",
	}
	addresses, err := ports.Free(8)
	require.NoError(tb, err)
	for i, address := range addresses {
		_, port, err := net.SplitHostPort(address)
		require.NoError(tb, err)
		args = append(args, "-"+[]string{"s3", "filer", "master", "volume"}[i%4]+".port"+strings.Repeat(".grpc", i/4)+"="+port)
	}
	cmd := exec.Command(weed, args...)
	cmd.Dir = dir
	cmd.Env = []string{"HOME=" + dir}
	server.RunProgram(tb, cmd, filepath.Join(dir, "weed.log"))

	b := &Bucket{URL: "http://" + addresses[0]}
	store, err := s3.New(Config(b.URL, "probe"))
	require.NoError(tb, err)
	Eventually(tb, "SeaweedFS stores an object", func(ctx context.Context) error {
		// Create the bucket, which is a directory in SeaweedFS's filer.
		request, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://"+addresses[1]+"/buckets/"+BucketName+"/", nil)
		require.NoError(tb, err)
		answer, err := http.DefaultClient.Do(request)
		if err != nil {
			return err
		}
		require.NoError(tb, answer.Body.Close())
		upload, err := store.Put(ctx, "object")
		require.NoError(tb, err)
		_, err = upload.Write([]byte("content"))
		require.NoError(tb, err)
		return upload.Commit()
	})
	return b
}

// Eventually is a polling helper: it calls the given function until the result is nil. Use it when there is no other
// way to observe another process's state.
func Eventually(tb testing.TB, description string, try func(context.Context) error) {
	tb.Helper()
	ctx, cancel := context.WithTimeout(tb.Context(), hangTimeout)
	defer cancel()
	ticker := clock.Real{}.NewTicker(50 * time.Millisecond)
	defer ticker.Stop()
	for err := try(ctx); err != nil; err = try(ctx) {
		select {
		case <-ctx.Done():
			tb.Fatalf("timed out waiting until %s: %v", description, err)
		case <-ticker.C():
		}
	}
}
