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
)

// get calls fn with the decrypted content of an object.
func (r *Repository) get(ctx context.Context, name string, fn func(io.Reader) error) error {
	in, err := r.store.Get(ctx, name)
	if errors.Is(err, fs.ErrNotExist) {
		return err
	} else if err != nil {
		return unreadableError{err}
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

// unreadableError means that the store failed to deliver an object. The object may be intact.
type unreadableError struct{ error }

func (e unreadableError) Unwrap() error { return e.error }

func (r *Repository) put(ctx context.Context, name string) (Upload, error) {
	u, err := r.store.Put(ctx, name)
	if err != nil {
		return nil, err
	}
	return r.key.encrypt(u)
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
	u, err := r.put(ctx, name)
	if err != nil {
		return err
	}
	defer u.Abort()
	if _, err := u.Write(content); err != nil {
		return err
	}
	return u.Commit()
}

// summedWriter writes to an upload, and tracks the size and checksum of the data.
type summedWriter struct {
	r    *Repository
	to   Upload
	hash hash.Hash
	size int64
}

func (r *Repository) summed(to Upload) *summedWriter {
	return &summedWriter{r: r, to: to, hash: sha256.New()}
}

func (w *summedWriter) Write(p []byte) (int, error) {
	w.hash.Write(p)
	w.size += int64(len(p))
	n, err := w.to.Write(p)
	return n, w.r.writeError(err)
}

func (w *summedWriter) sum() Sum { return Sum(w.hash.Sum(nil)) }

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
