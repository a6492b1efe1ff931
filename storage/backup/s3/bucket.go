package s3

import (
	"cmp"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/s3utils"
	"golang.org/x/sync/errgroup"

	"github.com/pebbledash/pebbledash/pkg/clock"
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
	// RootCAs verifies the endpoint's certificate. If it is nil, the system's roots are used.
	RootCAs *x509.CertPool
	// PathStyle puts the bucket's name in the URL's path, not in the host name. By default, minio-go chooses the style.
	PathStyle bool
	// Getenv reads the AWS_ variables that select credentials.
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
	if err != nil || endpoint.Scheme != "http" && endpoint.Scheme != "https" || endpoint.User != nil || strings.Trim(endpoint.Path, "/") != "" {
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
	options := &minio.Options{Creds: newCredentials(cfg.Getenv, cfg.Clock), Secure: secure, Transport: xmlCheckTransport{transport}, Region: cfg.Region, MaxRetries: maxAttempts}
	if cfg.PathStyle {
		options.BucketLookup = minio.BucketLookupPath
	}
	client, err := minio.NewCore(endpoint.Host, options)
	if err != nil {
		return nil, fmt.Errorf("--s3-endpoint: %w", err)
	}
	return &Bucket{client: client, name: name, prefix: prefix, clock: cfg.Clock}, nil
}

// String implements backup.Store.
func (b *Bucket) String() string { return strings.TrimSuffix(Scheme+b.name+"/"+b.prefix, "/") }

// List implements backup.Store.
func (b *Bucket) List(ctx context.Context, dir string, fn func(name string, size int64) error) error {
	return b.list(ctx, dir, func(name string, o minio.ObjectInfo) error { return fn(name, o.Size) })
}

func (b *Bucket) list(ctx context.Context, dir string, fn func(string, minio.ObjectInfo) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	idleTimer := b.cancelWhenIdle(ctx, cancel, requestTimeout)
	prefix := b.prefix
	if dir != "" {
		prefix += dir + "/"
	}
	for o := range b.client.ListObjectsIter(ctx, b.name, minio.ListObjectsOptions{Prefix: prefix, Recursive: true}) {
		if o.Err != nil {
			return cmp.Or(context.Cause(ctx), o.Err)
		}
		idleTimer.Reset(requestTimeout)
		// Skip the empty objects that web consoles create to represent folders.
		if !strings.HasSuffix(o.Key, "/") {
			if err := fn(strings.TrimPrefix(o.Key, b.prefix), o); err != nil {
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
			if err := b.client.RemoveObject(ctx, b.name, b.prefix+name, minio.RemoveObjectOptions{}); !isMissing(err) {
				return err
			}
			return nil
		})
	}
	return removals.Wait()
}

func isMissing(err error) bool { return minio.ToErrorResponse(err).Code == minio.NoSuchKey }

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
