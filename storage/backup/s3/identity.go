package s3

import (
	"crypto/tls"
	"errors"
	"net/http"
	"net/url"
	"regexp"
	"strings"
)

// amazonBucketHost matches the hosts of Amazon's S3.
var amazonBucketHost = regexp.MustCompile(`(^|\.)s3([a-z0-9.-]*)\.amazonaws\.com(\.cn)?$`)

// amazonRole matches the name of a role at Amazon, whose accounts have twelve digits.
var amazonRole = regexp.MustCompile(`^arn:aws[a-z-]*:iam::\d{12}:`)

// ConfiguredEndpoint returns the value of a variable such as AWS_ENDPOINT_URL. As in Amazon's SDKs, it returns "" if
// AWS_IGNORE_CONFIGURED_ENDPOINT_URLS is true.
func ConfiguredEndpoint(getenv func(string) string, name string) string {
	if strings.EqualFold(getenv("AWS_IGNORE_CONFIGURED_ENDPOINT_URLS"), "true") {
		return ""
	}
	return getenv(name)
}

// stsEndpoint returns the service that gets the token of a web identity, or "" for Amazon's.
func (cfg Config) stsEndpoint() string {
	if endpoint := ConfiguredEndpoint(cfg.Getenv, "AWS_ENDPOINT_URL_STS"); endpoint != "" {
		return endpoint
	}
	// Another store must not get a token for a role at Amazon, which it could use.
	if amazonRole.MatchString(cfg.Getenv("AWS_ROLE_ARN")) {
		return ""
	}
	// AWS_ENDPOINT_URL applies to all services, and other stores serve STS at their S3 endpoint. But a host of Amazon's serves
	// only S3.
	for _, endpoint := range []string{ConfiguredEndpoint(cfg.Getenv, "AWS_ENDPOINT_URL"), cfg.Endpoint} {
		if !isAmazon(endpoint) {
			return endpoint
		}
	}
	return ""
}

// isAmazon reports whether an endpoint is one of Amazon's own S3, or is empty. Customers' machines have other names.
func isAmazon(endpoint string) bool {
	host := hostOf(endpoint)
	return endpoint == "" || (amazonBucketHost.MatchString(host) && !strings.Contains(host, ".elb."))
}

func hostOf(endpoint string) string {
	u, err := url.Parse(endpoint)
	if err != nil {
		return ""
	}
	return strings.ToLower(u.Hostname())
}

// roleClient returns the client that asks for the credentials of a role. bucket is the transport to the bucket.
func (cfg Config) roleClient(bucket http.RoundTripper) *http.Client {
	client := &http.Client{Timeout: iamTimeout}
	if cfg.RootCAs != nil {
		client.Transport = roleTransport{bucket: bucket, bucketHost: hostOf(cfg.Endpoint), system: http.DefaultTransport}
	}
	return client
}

// roleTransport trusts Config.RootCAs. For other hosts than the bucket's it also trusts the system's CAs, because
// credentials for a private bucket can come from a public service.
type roleTransport struct {
	bucket, system http.RoundTripper
	bucketHost     string
}

// RoundTrip implements http.RoundTripper.
func (t roleTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	response, err := t.bucket.RoundTrip(r)
	if !errors.As(err, new(*tls.CertificateVerificationError)) || strings.EqualFold(r.URL.Hostname(), t.bucketHost) {
		return response, err
	}
	// The handshake has failed, so nothing was sent.
	again := r.Clone(r.Context())
	if r.GetBody != nil {
		if again.Body, err = r.GetBody(); err != nil {
			return nil, err
		}
	}
	return t.system.RoundTrip(again)
}
