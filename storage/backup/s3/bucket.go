package s3

import (
	"cmp"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/encrypt"
	"github.com/minio/minio-go/v7/pkg/s3utils"
	"golang.org/x/sync/errgroup"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/backup"
)

// Scheme is the URL prefix of a repository in a bucket.
const Scheme = "s3://"

const (
	// maxAttempts limits the number of attempts for one request. Even if half of all attempts fail, only one request
	// in a million runs out of attempts.
	maxAttempts = 20
	// idleTimeout is how long the bucket may take to begin or to continue a response.
	idleTimeout = 30 * time.Second
	// requestTimeout is the time limit for a request, including all its attempts. It does not apply to downloads.
	requestTimeout = 5 * time.Minute
	// maxRemovals limits the number of concurrent requests in Remove.
	maxRemovals = 8
	// uploadTTL is the age at which Clean aborts a multipart upload.
	uploadTTL = 24 * time.Hour
)

// Config describes the location of a bucket and how to reach it.
type Config struct {
	// Location is s3://bucket or s3://bucket/prefix.
	Location string
	// Endpoint is the service's URL. If it is empty, Amazon S3 is used.
	Endpoint string
	// Region is the bucket's region. By default, minio-go looks it up.
	Region string
	// RootCAs verifies the certificates of the endpoint, and of the services that issue credentials. If it is nil, the
	// system's roots are used.
	RootCAs *x509.CertPool
	// PathStyle puts the bucket's name in the URL's path, not in the host name. By default, minio-go chooses the style.
	PathStyle bool
	// VirtualHostStyle puts the bucket's name in the host name.
	VirtualHostStyle bool
	// SSE selects the server-side encryption that uploads ask for: "AES256", "aws:kms", or "" for the bucket's default.
	SSE string
	// KMSKeyID is the key for "aws:kms", and implies it.
	KMSKeyID string
	// Getenv reads the AWS_ variables that select credentials and dual-stack hosts.
	Getenv func(string) string
	Clock  clock.Clock
}

// Bucket is a backup.Store.
type Bucket struct {
	client *minio.Core
	name   string
	// prefix is empty, or ends with a slash.
	prefix string
	clock  clock.Clock
	// sse is nil if uploads ask for no server-side encryption.
	sse encrypt.ServerSide
}

// New returns the Bucket that cfg describes. It sends no request.
func New(cfg Config) (*Bucket, error) {
	name, prefix, _ := strings.Cut(strings.TrimPrefix(cfg.Location, Scheme), "/")
	// cfg.Location and cfg.Endpoint may contain a password, so the errors do not quote them.
	if s3utils.CheckValidBucketName(name) != nil || strings.ContainsAny(name, ":@") || strings.Contains(prefix, "@") {
		return nil, errors.New("--repository must be s3://bucket or s3://bucket/prefix, without credentials")
	}
	if prefix = strings.Trim(prefix, "/"); prefix != "" {
		prefix += "/"
	}
	endpoint, err := url.Parse(cmp.Or(cfg.Endpoint, "https://s3.amazonaws.com"))
	if err != nil || (endpoint.Scheme != "http" && endpoint.Scheme != "https") || endpoint.User != nil || strings.Trim(endpoint.Path, "/") != "" {
		return nil, errors.New("--s3-endpoint must be https://host[:port] or http://host[:port], without credentials")
	}
	secure := endpoint.Scheme == "https"
	transport, err := minio.DefaultTransport(secure)
	if err != nil {
		return nil, err
	}
	transport.ResponseHeaderTimeout = idleTimeout
	if cfg.RootCAs != nil {
		if !secure {
			return nil, errors.New("--s3-cacert needs an --s3-endpoint with https")
		}
		transport.TLSClientConfig.RootCAs = cfg.RootCAs
	}
	options := &minio.Options{Creds: newCredentials(cfg, transport), Secure: secure, Transport: xmlCheckTransport{transport}, Region: cfg.Region, MaxRetries: maxAttempts}
	switch {
	case cfg.PathStyle && cfg.VirtualHostStyle:
		return nil, errors.New("--s3-path-style cannot be combined with --s3-virtual-host-style")
	case cfg.PathStyle:
		options.BucketLookup = minio.BucketLookupPath
	case cfg.VirtualHostStyle && s3utils.IsValidIP(endpoint.Hostname()):
		return nil, errors.New("--s3-virtual-host-style needs a host name in --s3-endpoint, not an IP address")
	case cfg.VirtualHostStyle:
		options.BucketLookup = minio.BucketLookupDNS
	}
	client, err := minio.NewCore(endpoint.Host, options)
	if err != nil {
		return nil, fmt.Errorf("--s3-endpoint: %w", err)
	}
	// minio-go prefers Amazon's dual-stack hosts, which bypass the private DNS names of a VPC endpoint.
	client.SetS3EnableDualstack(strings.Contains(endpoint.Host, ".dualstack.") || strings.EqualFold(cfg.Getenv("AWS_USE_DUALSTACK_ENDPOINT"), "true"))
	sse, err := cfg.serverSideEncryption()
	if err != nil {
		return nil, err
	}
	return &Bucket{client: client, name: name, prefix: prefix, clock: cfg.Clock, sse: sse}, nil
}

func (cfg Config) serverSideEncryption() (encrypt.ServerSide, error) {
	switch strings.ToLower(cfg.SSE) {
	case "":
		if cfg.KMSKeyID == "" {
			return nil, nil
		}
	case "aws:kms", "sse-kms":
	case "aes256", "sse-s3":
		if cfg.KMSKeyID != "" {
			return nil, errors.New("--s3-sse-kms-key-id needs --s3-sse=aws:kms")
		}
		return encrypt.NewSSE(), nil
	default:
		return nil, fmt.Errorf("--s3-sse must be AES256 (SSE-S3) or aws:kms (SSE-KMS), not %q", cfg.SSE)
	}
	return encrypt.NewSSEKMS(cfg.KMSKeyID, nil)
}

// String implements backup.Store.
func (b *Bucket) String() string { return strings.TrimSuffix(Scheme+b.name+"/"+b.prefix, "/") }

// List implements backup.Store.
func (b *Bucket) List(ctx context.Context, dir string, fn func(name string, size int64) error) error {
	return b.ListObjects(ctx, dir, func(o backup.Object) error { return fn(o.Name, o.Size) })
}

// ListObjects implements backup.ObjectLister.
func (b *Bucket) ListObjects(ctx context.Context, dir string, fn func(backup.Object) error) error {
	if dir != "" {
		dir += "/"
	}
	return b.list(ctx, b.prefix+dir, fn)
}

func (b *Bucket) list(ctx context.Context, prefix string, fn func(backup.Object) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	idleTimer := b.cancelWhenIdle(ctx, cancel, requestTimeout)
	for o := range b.client.ListObjectsIter(ctx, b.name, minio.ListObjectsOptions{Prefix: prefix, Recursive: true}) {
		if o.Err != nil {
			return cmp.Or(context.Cause(ctx), o.Err)
		}
		idleTimer.Reset(requestTimeout)
		// Skip the empty objects that web consoles create to represent folders.
		if !strings.HasSuffix(o.Key, "/") {
			err := fn(backup.Object{
				Name: strings.TrimPrefix(o.Key, b.prefix), Size: o.Size, Modified: o.LastModified,
				Archived: o.StorageClass == "GLACIER" || o.StorageClass == "DEEP_ARCHIVE",
			})
			if err != nil {
				return err
			}
		}
	}
	return context.Cause(ctx) // Report a cancellation here, because minio-go just ends the listing silently.
}

var errIdleTimeout = errors.New("the bucket has stopped responding")

// cancelWhenIdle returns a timer that cancels ctx after limit. The caller must reset the timer whenever the bucket
// responds.
func (b *Bucket) cancelWhenIdle(ctx context.Context, cancel context.CancelCauseFunc, limit time.Duration) clock.Timer {
	timer := b.clock.NewTimer(limit)
	go func() {
		defer timer.Stop()
		select {
		case <-timer.C():
			cancel(errIdleTimeout)
		case <-ctx.Done():
		}
	}()
	return timer
}

// Remove implements backup.Store.
func (b *Bucket) Remove(ctx context.Context, names []string) error {
	ctx, cancel := context.WithTimeout(ctx, removeTimeout)
	defer cancel()
	var removals errgroup.Group
	removals.SetLimit(maxRemovals)
	for _, name := range names {
		removals.Go(func() error {
			if err := b.client.RemoveObject(ctx, b.name, b.prefix+name, minio.RemoveObjectOptions{}); isRefused(err) {
				return fmt.Errorf("cannot remove %s: %w: %w", name, fs.ErrPermission, err)
			} else if !isMissing(err) {
				return err
			}
			return nil
		})
	}
	return removals.Wait()
}

func isMissing(err error) bool { return minio.ToErrorResponse(err).Code == minio.NoSuchKey }

// isRefused reports whether a policy or a retention rule has forbidden a request.
func isRefused(err error) bool {
	response, _ := errors.AsType[minio.ErrorResponse](err)
	return response.StatusCode == http.StatusForbidden || response.StatusCode == http.StatusConflict
}

// Clean implements backup.Store. It aborts old multipart uploads, because their parts are billed as storage.
// A lack of permission to list or abort uploads is not an error.
func (b *Bucket) Clean(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	// List only the first page of uploads, and leave the rest for later calls.
	page, err := b.client.ListMultipartUploads(ctx, b.name, b.prefix, "", "", "", 1000)
	if status := minio.ToErrorResponse(err).StatusCode; status == http.StatusForbidden || status == http.StatusNotImplemented || status == http.StatusNotFound {
		return nil
	}
	for _, u := range page.Uploads {
		if strings.HasPrefix(u.Key, b.prefix) && !u.Initiated.IsZero() && b.clock.Since(u.Initiated) > uploadTTL {
			_ = b.client.AbortMultipartUpload(ctx, b.name, u.Key, u.UploadID) // The next Clean tries again.
		}
	}
	return err
}
