package s3

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/clock"
)

// TestHosts checks the hosts in presigned URLs. With a region and static credentials, presigning sends no request.
func TestHosts(t *testing.T) {
	for _, c := range []struct {
		cfg             Config
		dualStack, want string
	}{
		{Config{}, "", "bucket.s3.eu-west-1.amazonaws.com"},
		{Config{}, "true", "bucket.s3.dualstack.eu-west-1.amazonaws.com"},
		{Config{Endpoint: "https://s3.dualstack.eu-west-1.amazonaws.com"}, "", "bucket.s3.dualstack.eu-west-1.amazonaws.com"},
		{Config{Endpoint: "http://localhost"}, "", "localhost"},
		{Config{Endpoint: "http://localhost", VirtualHostStyle: true}, "", "bucket.localhost"},
	} {
		env := map[string]string{"AWS_ACCESS_KEY_ID": "test", "AWS_SECRET_ACCESS_KEY": "test", "AWS_USE_DUALSTACK_ENDPOINT": c.dualStack}
		c.cfg.Location = "s3://bucket"
		c.cfg.Region = "eu-west-1"
		c.cfg.Clock = clock.Real{}
		c.cfg.Getenv = func(name string) string { return env[name] }
		b, err := New(c.cfg)
		require.NoError(t, err)
		u, err := b.client.PresignedGetObject(t.Context(), b.name, "object", time.Minute, nil)
		require.NoError(t, err)
		require.Equal(t, c.want, u.Host)
	}
}

func TestConflictingOptions(t *testing.T) {
	for want, cfg := range map[string]Config{
		"must be AES256": {SSE: "yes"}, "needs --s3-sse=aws:kms": {SSE: "AES256", KMSKeyID: "key"},
		"cannot be combined": {PathStyle: true, VirtualHostStyle: true}, "needs a host name": {VirtualHostStyle: true},
	} {
		cfg.Location = "s3://bucket"
		cfg.Endpoint = "http://127.0.0.1"
		cfg.Getenv = func(string) string { return "test" }
		_, err := New(cfg)
		require.ErrorContains(t, err, want)
	}
}
