package s3

import (
	"bytes"
	"context"
	"crypto/md5"
	"encoding/base64"
	"fmt"
	"time"

	"github.com/minio/minio-go/v7"

	"github.com/pebbledash/pebbledash/storage/backup"
)

const (
	// partBytes is the part size of a multipart upload. S3 allows 10,000 parts, so this limits an object to 156 GiB.
	partBytes = 16 << 20
	// abortTimeout is the time limit for the request that aborts an upload.
	abortTimeout = 5 * time.Second
)

// upload implements backup.Upload. It buffers each part in memory, so that a failed request can be repeated.
type upload struct {
	ctx  context.Context //nolint:containedctx // Write has no context.
	b    *Bucket
	key  string
	part []byte
	// id identifies the multipart upload. It is "" until the first part is sent.
	id    string
	parts []minio.CompletePart
}

// Put implements backup.Store.
func (b *Bucket) Put(ctx context.Context, name string) (backup.Upload, error) {
	return &upload{ctx: ctx, b: b, key: b.prefix + name}, nil
}

func (u *upload) Write(p []byte) (written int, err error) {
	for written < len(p) {
		if len(u.part) == partBytes {
			if err := u.sendPart(); err != nil {
				return written, err
			}
		}
		n := min(len(p)-written, partBytes-len(u.part))
		if need := len(u.part) + n; need > cap(u.part) {
			u.part = append(make([]byte, 0, min(4*need, partBytes)), u.part...)
		}
		u.part = append(u.part, p[written:written+n]...)
		written += n
	}
	return written, nil
}

func contentMD5(p []byte) string {
	sum := md5.Sum(p)
	return base64.StdEncoding.EncodeToString(sum[:])
}

func (u *upload) sendPart() (err error) {
	ctx, cancel := context.WithTimeout(u.ctx, requestTimeout)
	defer cancel()
	if u.id == "" {
		if u.id, err = u.b.client.NewMultipartUpload(ctx, u.b.name, u.key, minio.PutObjectOptions{ServerSideEncryption: u.b.sse}); err != nil {
			return explainDenial(err)
		}
	}
	number := len(u.parts) + 1
	part, err := u.b.client.PutObjectPart(ctx, u.b.name, u.key, u.id, number, bytes.NewReader(u.part), int64(len(u.part)),
		minio.PutObjectPartOptions{Md5Base64: contentMD5(u.part), DisableContentSha256: true})
	if err != nil {
		return err
	}
	u.parts = append(u.parts, minio.CompletePart{PartNumber: number, ETag: part.ETag})
	u.part = u.part[:0]
	return nil
}

func (u *upload) Commit() error {
	if u.id == "" {
		return u.b.putSmall(u.ctx, u.key, u.part)
	}
	if err := u.sendPart(); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(u.ctx, requestTimeout)
	defer cancel()
	_, err := u.b.client.CompleteMultipartUpload(ctx, u.b.name, u.key, u.id, u.parts, minio.PutObjectOptions{})
	if err == nil {
		u.id = ""
	}
	return err
}

func (b *Bucket) putSmall(ctx context.Context, key string, content []byte) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	_, err := b.client.PutObject(ctx, b.name, key, bytes.NewReader(content), int64(len(content)), contentMD5(content), "",
		minio.PutObjectOptions{DisableContentSha256: true, ServerSideEncryption: b.sse})
	return explainDenial(err)
}

// explainDenial adds the likely remedies to the error of a denied upload.
func explainDenial(err error) error {
	if minio.ToErrorResponse(err).Code == minio.AccessDenied {
		return fmt.Errorf("%w (check the permission s3:PutObject, and whether the bucket's policy demands --s3-sse or --s3-sse-kms-key-id)", err)
	}
	return err
}

func (u *upload) Abort() {
	if u.id == "" {
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(u.ctx), abortTimeout)
	defer cancel()
	_ = u.b.client.AbortMultipartUpload(ctx, u.b.name, u.key, u.id) // If this fails, Clean aborts the upload later.
	u.id = ""
}
