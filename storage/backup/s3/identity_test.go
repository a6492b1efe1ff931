package s3

import (
	"crypto/x509"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/clock"
)

const roleAtAmazon = "arn:aws:iam::123456789012:role/backup"

func TestChoiceOfSTS(t *testing.T) {
	const (
		a      = "https://a.test"
		b      = "https://b.test"
		amazon = "https://s3.eu-west-1.amazonaws.com"
	)
	const balancer = "https://s3-1234.eu-west-1.elb.amazonaws.com"
	for _, c := range []struct{ sts, general, bucket, role, ignore, want string }{
		{role: roleAtAmazon},
		{sts: a, general: b, bucket: b, want: a},
		{general: a, bucket: b, want: a},
		{general: a, bucket: b, role: roleAtAmazon},
		{sts: a, bucket: b, role: roleAtAmazon, want: a},
		{sts: a, general: a, bucket: b, ignore: "true", want: b},
		{sts: a, role: roleAtAmazon, ignore: "TRUE"},
		{general: a, bucket: b, ignore: "false", want: a},
		{general: amazon, bucket: amazon, role: roleAtAmazon},
		{bucket: a, role: roleAtAmazon},
		{bucket: a, role: "arn:aws:iam:::role/ceph", want: a},
		{bucket: a, want: a},
		{bucket: amazon},
		{general: balancer, bucket: balancer, want: balancer},
	} {
		env := map[string]string{"AWS_ENDPOINT_URL_STS": c.sts, "AWS_ENDPOINT_URL": c.general, "AWS_ROLE_ARN": c.role}
		env["AWS_IGNORE_CONFIGURED_ENDPOINT_URLS"] = c.ignore
		cfg := Config{Endpoint: c.bucket, Getenv: func(name string) string { return env[name] }}
		require.Equal(t, c.want, cfg.stsEndpoint(), "%+v", c)
	}
}

// privateService starts a mock of S3, of STS and of a container's credentials. No system's CA has signed its certificate.
func privateService(t *testing.T) *httptest.Server {
	t.Helper()
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case r.URL.Path == "/container":
			_, _ = io.WriteString(w, `{"AccessKeyId":"issued","SecretAccessKey":"b","Expiration":"2100-01-01T00:00:00Z"}`)
		case r.Method == http.MethodPost:
			assert.Equal(t, "token", r.FormValue("WebIdentityToken"))
			_, _ = io.WriteString(w, `<AssumeRoleWithWebIdentityResponse xmlns="https://sts.amazonaws.com/doc/2011-06-15/">`+
				`<AssumeRoleWithWebIdentityResult><Credentials><AccessKeyId>issued</AccessKeyId><SecretAccessKey>b</SecretAccessKey>`+
				`<Expiration>2100-01-01T00:00:00Z</Expiration></Credentials></AssumeRoleWithWebIdentityResult></AssumeRoleWithWebIdentityResponse>`)
		default:
			assert.Contains(t, r.Header.Get("Authorization"), "Credential=issued/")
			_, _ = io.WriteString(w, "<ListBucketResult/>")
		}
	}))
	server.Config.ErrorLog = log.New(io.Discard, "", 0)
	server.StartTLS()
	t.Cleanup(server.Close)
	return server
}

func TestCredentialsFromPrivateService(t *testing.T) {
	server := privateService(t)
	roots := x509.NewCertPool()
	roots.AddCert(server.Certificate())
	home := t.TempDir()
	token := filepath.Join(home, "token")
	require.NoError(t, os.WriteFile(token, []byte("token"), 0o600))
	for _, variable := range os.Environ() {
		if name, _, _ := strings.Cut(variable, "="); strings.HasPrefix(name, "AWS_") {
			t.Setenv(name, "")
		}
	}
	t.Setenv("HOME", home)
	t.Setenv("AWS_EC2_METADATA_DISABLED", "true")
	t.Setenv("AWS_REGION", "no region") // The default URL of STS is then invalid, so that no failure sends a request there.
	t.Setenv("AWS_ROLE_ARN", roleAtAmazon)
	for name, env := range map[string]map[string]string{
		"all services": {"AWS_WEB_IDENTITY_TOKEN_FILE": token, "AWS_ENDPOINT_URL": server.URL, "AWS_ROLE_ARN": "arn:minio:iam:::role/backup"},
		"only STS":     {"AWS_WEB_IDENTITY_TOKEN_FILE": token, "AWS_ENDPOINT_URL_STS": server.URL},
		"container":    {"AWS_CONTAINER_CREDENTIALS_FULL_URI": server.URL + "/container"},
	} {
		t.Run(name, func(t *testing.T) {
			for name, value := range env {
				t.Setenv(name, value)
			}
			bucket, err := New(Config{Location: "s3://bucket", Endpoint: server.URL, Region: "r", RootCAs: roots, Getenv: os.Getenv, Clock: clock.Real{}})
			require.NoError(t, err)
			require.NoError(t, bucket.List(t.Context(), "", nil))
		})
	}
}

func TestSystemCAsApplyToOtherHosts(t *testing.T) {
	server := privateService(t)
	post := func(bucketHost string) error {
		client := &http.Client{Transport: roleTransport{bucket: &http.Transport{}, bucketHost: bucketHost, system: server.Client().Transport}}
		response, err := client.PostForm(server.URL, map[string][]string{"WebIdentityToken": {"token"}})
		if err != nil {
			return err
		}
		return response.Body.Close()
	}
	require.NoError(t, post("bucket.test"))
	require.ErrorContains(t, post(hostOf(server.URL)), "certificate")
}
