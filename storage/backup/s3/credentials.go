package s3

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"strings"
	"time"

	"github.com/minio/minio-go/v7/pkg/credentials"

	"github.com/pebbledash/pebbledash/pkg/clock"
)

// iamTimeout is the timeout of an HTTP request for the credentials of an AWS IAM role.
const iamTimeout = 10 * time.Second

// A chain looks for credentials in the same order as Amazon's SDKs. It replaces minio-go's chain, which drops all
// errors and continues without credentials.
type chain struct {
	getenv func(string) string
	// client asks for the credentials of a role.
	client *http.Client
	// stsEndpoint gets the token of a web identity. If it is empty, Amazon does.
	stsEndpoint string
	current     credentials.Provider
	// last holds the most recently retrieved credentials.
	last  credentials.Value
	clock clock.Clock
}

// newCredentials returns the credentials for a bucket. bucket is the transport to it.
func newCredentials(cfg Config, bucket http.RoundTripper) *credentials.Credentials {
	return credentials.New(&chain{getenv: cfg.Getenv, client: cfg.roleClient(bucket), stsEndpoint: cfg.stsEndpoint(), clock: cfg.Clock})
}

func (c *chain) IsExpired() bool { return c.current == nil || c.current.IsExpired() }

func (c *chain) Retrieve() (credentials.Value, error) { return c.RetrieveWithCredContext(nil) }

func (c *chain) RetrieveWithCredContext(cc *credentials.CredContext) (credentials.Value, error) {
	value, err := c.find(cc)
	if err != nil && c.last.Expiration.After(c.clock.Now()) {
		return c.last, nil // The renewal failed, but the old credentials are still valid. The next request tries again.
	}
	c.last = value
	return value, err
}

func (c *chain) find(cc *credentials.CredContext) (credentials.Value, error) {
	c.current = nil
	if id, secret := c.getenv("AWS_ACCESS_KEY_ID"), c.getenv("AWS_SECRET_ACCESS_KEY"); id != "" || secret != "" {
		if id == "" || secret == "" {
			return credentials.Value{}, errors.New("AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY must be set together")
		}
		return c.use(cc, &credentials.Static{Value: credentials.Value{
			AccessKeyID: id, SecretAccessKey: secret, SessionToken: c.getenv("AWS_SESSION_TOKEN"), SignerType: credentials.SignatureV4,
		}})
	}
	role := &credentials.IAM{Client: c.client}
	if c.getenv("AWS_WEB_IDENTITY_TOKEN_FILE") != "" {
		role.Endpoint = c.stsEndpoint
		return c.use(cc, role)
	}
	value, err := c.use(cc, &credentials.FileAWSCredentials{})
	if err == nil && value.AccessKeyID != "" {
		return value, nil
	}
	c.current = nil
	if cmp.Or(c.getenv("AWS_PROFILE"), c.getenv("AWS_SHARED_CREDENTIALS_FILE")) != "" {
		// A parse error may quote a secret, so return err only if it is a file system error.
		if _, ok := errors.AsType[*fs.PathError](err); ok {
			return value, err
		}
		return value, errors.New("cannot load the profile's credentials from the AWS credentials file; " +
			"check the file's syntax and AWS_PROFILE, and the profile's SSO session or credential_process if it has one")
	}
	if cmp.Or(c.getenv("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI"), c.getenv("AWS_CONTAINER_CREDENTIALS_FULL_URI")) != "" {
		return c.use(cc, role)
	}
	const hint = "found no S3 credentials: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or AWS_SHARED_CREDENTIALS_FILE"
	if strings.EqualFold(c.getenv("AWS_EC2_METADATA_DISABLED"), "true") {
		return value, errors.New(hint)
	}
	role.Endpoint = c.getenv("AWS_EC2_METADATA_SERVICE_ENDPOINT")
	if value, err = c.use(cc, role); err != nil {
		return value, fmt.Errorf("%s; cannot get credentials from the instance's IAM role: %w", hint, err)
	}
	return value, nil
}

func (c *chain) use(cc *credentials.CredContext, p credentials.Provider) (credentials.Value, error) {
	value, err := p.RetrieveWithCredContext(cc)
	if err != nil {
		return credentials.Value{}, fmt.Errorf("cannot get S3 credentials: %w", err)
	}
	c.current = p
	return value, nil
}
