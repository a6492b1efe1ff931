package backup

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"hash"
	"io"
	"io/fs"
	"strings"
	"syscall"
)

// get calls fn with the decrypted content of an object.
func (r *Repository) get(ctx context.Context, name string, fn func(io.Reader) error) error {
	in, err := r.store.Get(ctx, name)
	if errors.Is(err, fs.ErrNotExist) {
		return err
	} else if err != nil {
		return unreadableError{fmt.Errorf("cannot read %s: %w", r.nameOf(name), err)}
	}
	defer func() { _ = in.Close() }()
	stored := &errorRecordingReader{Reader: in}
	plain, err := r.key.decrypt(stored)
	if err == nil {
		err = fn(plain)
	}
	switch {
	case err == nil:
		return nil
	case stored.err != nil:
		return unreadableError{fmt.Errorf("cannot read %s: %w", r.nameOf(name), stored.err)}
	case ctx.Err() != nil:
		return ctx.Err() // fn may have taken the cancellation for invalid content.
	case plain == nil:
		return damagedError{fmt.Errorf("%s is damaged, or encrypted with another key: %w", r.nameOf(name), err)}
	}
	return err
}

// errorRecordingReader remembers a read error from the store. Decryption and decompression would otherwise make that
// error look like damaged data.
type errorRecordingReader struct {
	io.Reader
	err error
}

func (r *errorRecordingReader) Read(p []byte) (int, error) {
	n, err := r.Reader.Read(p)
	if err != nil && err != io.EOF { // Do not use errors.Is: only an unwrapped io.EOF marks the object's end.
		r.err = err
	}
	return n, err
}

// damagedError means that an object was read, but its content is invalid. Reading it again does not help.
type damagedError struct{ error }

func (e damagedError) Unwrap() error { return e.error }

func isDamage(err error) bool { return errors.As(err, new(damagedError)) }

// isInterruption reports whether err is a refusal, a timeout or a cancellation. These are never a sign of damage.
func isInterruption(err error) bool {
	var timeout interface{ Timeout() bool }
	return errors.Is(err, ErrBusy) || errors.Is(err, context.Canceled) || (errors.As(err, &timeout) && timeout.Timeout())
}

// unreadableError means that the store failed to deliver an object. The object may be intact.
type unreadableError struct{ error }

func (e unreadableError) Unwrap() error { return e.error }

// isObjectFault reports whether err, from reading an object, concerns only that object. It returns false if err is nil,
// or if the whole store is unreachable.
func (r *Repository) isObjectFault(ctx context.Context, err error) bool {
	if err == nil || ctx.Err() != nil {
		return false
	}
	return !errors.As(err, new(unreadableError)) || r.plain().get(ctx, labelName, func(io.Reader) error { return nil }) == nil
}

func isDiskFull(err error) bool {
	return errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT)
}

// contextReader returns a reader that fails once ctx has ended.
func contextReader(ctx context.Context, in io.Reader) io.Reader {
	return readerFunc(func(p []byte) (int, error) {
		if err := ctx.Err(); err != nil {
			return 0, err
		}
		return in.Read(p)
	})
}

func (r *Repository) put(ctx context.Context, name string, note []byte) (Upload, error) {
	u, err := r.store.Put(ctx, name)
	if err != nil {
		return nil, err
	}
	return r.key.encrypt(u, name, note)
}

func (r *Repository) read(ctx context.Context, name string, limit int64) (content []byte, err error) {
	err = r.get(ctx, name, func(in io.Reader) error {
		if content, err = io.ReadAll(io.LimitReader(in, limit+1)); int64(len(content)) > limit {
			err = fmt.Errorf("the file is longer than %d bytes", limit)
		}
		if err != nil {
			return damagedError{fmt.Errorf("%s is damaged: %w", r.nameOf(name), err)}
		}
		return nil
	})
	return content, err
}

func (r *Repository) write(ctx context.Context, name string, content []byte) error {
	u, err := r.put(ctx, name, nil)
	if err != nil {
		return err
	}
	defer u.Abort()
	if _, err := u.Write(content); err != nil {
		return err
	}
	return u.Commit()
}

// digester is an io.Writer that computes a [Digest].
type digester struct {
	hash hash.Hash
	size int64
}

func newDigester() *digester { return &digester{hash: sha256.New()} }

func (d *digester) Write(p []byte) (int, error) {
	d.size += int64(len(p))
	return d.hash.Write(p)
}

func (d *digester) digest() Digest { return Digest{d.size, Sum(d.hash.Sum(nil))} }

// summedWriter writes to an upload, and tracks the size and checksum of the data.
type summedWriter struct {
	*digester
	r  *Repository
	to Upload
}

func (r *Repository) summed(to Upload) *summedWriter { return &summedWriter{newDigester(), r, to} }

func (w *summedWriter) Write(p []byte) (int, error) {
	_, _ = w.digester.Write(p) // A hash never fails.
	n, err := w.to.Write(p)
	return n, w.r.writeError(err)
}

// ciphertext describes the stored bytes of a committed upload. It is zero if the upload is not encrypted.
func (w *summedWriter) ciphertext() Digest {
	if u, ok := w.to.(*encryptedUpload); ok {
		return u.ciphertext.digest()
	}
	return Digest{}
}

func (r *Repository) readError(err error) error {
	return fmt.Errorf("cannot read repository %s: %w", r, err)
}

func (r *Repository) writeError(err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("cannot write to repository %s: %w", r, err)
}

func (r *Repository) nameOf(object string) string {
	return strings.TrimSuffix(r.String(), "/") + "/" + object
}
