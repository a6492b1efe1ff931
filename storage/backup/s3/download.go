package s3

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"path"
	"strings"

	"github.com/minio/minio-go/v7"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/backup"
)

// download reads an object. If the response is cut short, the download requests the remaining bytes.
type download struct {
	ctx          context.Context //nolint:containedctx // Read has no context.
	b            *Bucket
	key          string
	offset, size int64
	// etag is the ETag of the first response.
	etag string

	// body is the body of the current response, or nil.
	body io.ReadCloser
	// idleTimer cancels the request if the bucket stops sending.
	idleTimer clock.Timer
	cancel    context.CancelCauseFunc
}

// Get implements backup.Store.
func (b *Bucket) Get(ctx context.Context, name string) (io.ReadCloser, error) {
	d := &download{ctx: ctx, b: b, key: b.prefix + name}
	if err := d.request(); err != nil {
		return nil, err
	}
	return d, nil
}

func (d *download) request() error {
	var options minio.GetObjectOptions
	if d.offset > 0 {
		if err := options.SetRange(d.offset, 0); err != nil {
			return err
		}
	}
	ctx, cancel := context.WithCancelCause(d.ctx)
	idleTimer := d.b.cancelWhenIdle(ctx, cancel, requestTimeout)
	body, info, header, err := d.b.client.GetObject(ctx, d.b.name, d.key, options)
	if err != nil {
		cancel(nil)
		if minio.ToErrorResponse(err).Code == "InvalidObjectState" {
			return backup.ErrArchived
		}
		if isMissing(err) || (minio.ToErrorResponse(err).Code == minio.AccessDenied && d.isUnlisted()) {
			return fmt.Errorf("%s: %w", d.key, fs.ErrNotExist)
		}
		if errors.Is(err, fs.ErrNotExist) {
			// A credentials file is missing, not the object. Hide fs.ErrNotExist from the caller.
			return errors.New(err.Error())
		}
		return markBusy(err)
	}
	idleTimer.Stop()
	d.body = body
	d.idleTimer = idleTimer
	d.cancel = cancel
	switch {
	case d.offset == 0:
		d.size = info.Size
		d.etag = info.ETag
	case info.ETag != d.etag:
		// Another backup may have uploaded the same file again. Encryption gives each upload different bytes, so the
		// download cannot resume.
		return errors.Join(errors.New("the S3 object was replaced during the download; try again"), d.Close())
	case !strings.HasPrefix(header.Get("Content-Range"), fmt.Sprintf("bytes %d-", d.offset)):
		return errors.Join(errors.New("cannot resume the download: the bucket did not send the requested range"), d.Close())
	}
	return nil
}

// markBusy adds [backup.ErrBusy] to the error of a bucket that throttles its clients, or has stopped responding.
func markBusy(err error) error {
	switch minio.ToErrorResponse(err).StatusCode {
	case http.StatusTooManyRequests, http.StatusServiceUnavailable, http.StatusRequestTimeout, http.StatusGatewayTimeout:
	default:
		if !errors.Is(err, errIdleTimeout) {
			return err
		}
	}
	return fmt.Errorf("%w: %w", backup.ErrBusy, err)
}

// isUnlisted reports whether a listing shows that the object does not exist. If a policy allows listing only one prefix,
// a service may deny a read of a missing object instead of answering "not found".
func (d *download) isUnlisted() bool {
	// List the directory, because the policy might not allow the object's own name as a prefix.
	dir, _ := path.Split(d.key)
	return d.b.list(d.ctx, dir, func(o backup.Object) error {
		if d.b.prefix+o.Name == d.key {
			return fs.ErrExist
		}
		return nil
	}) == nil
}

func (d *download) Read(p []byte) (int, error) {
	for attempt := 1; ; attempt++ {
		if d.offset == d.size {
			return 0, io.EOF
		}
		if d.body == nil {
			if err := d.request(); err != nil {
				return 0, err
			}
		}
		d.idleTimer.Reset(idleTimeout)
		n, err := d.body.Read(p)
		d.idleTimer.Stop()
		d.offset += int64(n)
		if err == nil || (errors.Is(err, io.EOF) && (d.size < 0 || d.offset == d.size)) {
			return n, err
		}
		_ = d.Close()
		if n > 0 {
			return n, nil
		}
		if attempt == maxAttempts || d.ctx.Err() != nil {
			return 0, fmt.Errorf("the download was interrupted: %w", markBusy(err))
		}
	}
}

func (d *download) Close() error {
	if d.body == nil {
		return nil
	}
	err := d.body.Close()
	d.cancel(nil)
	d.body = nil
	return err
}
