package backup

import (
	"context"
	"fmt"
	"io"

	"github.com/klauspost/compress/zstd"
)

// compressionWindow bounds the memory for compressing and decompressing a change set.
const compressionWindow = 4 << 20

// putChanges compresses a change set, and stores it.
func (r *Repository) putChanges(ctx context.Context, name string, note []byte, changes io.Reader) (*summedWriter, error) {
	u, err := r.put(ctx, name, note)
	if err != nil {
		return nil, r.writeError(err)
	}
	defer u.Abort()
	w := r.summed(u)
	z, ok := r.encoders.Get().(*zstd.Encoder)
	if !ok {
		if z, err = zstd.NewWriter(nil, zstd.WithEncoderConcurrency(1), zstd.WithWindowSize(compressionWindow)); err != nil {
			return nil, err
		}
	}
	defer func() {
		z.Reset(nil)
		r.encoders.Put(z)
	}()
	z.Reset(w)
	if _, err := io.Copy(z, changes); err != nil {
		return nil, err
	}
	if err := z.Close(); err != nil {
		return nil, err
	}
	return w, r.writeError(u.Commit())
}

// decodeChanges decompresses a stored change set, and passes it to fn.
func (r *Repository) decodeChanges(name string, stored io.Reader, fn func(*ChangesReader) error) (err error) {
	z, ok := r.decoders.Get().(*zstd.Decoder)
	if !ok {
		if z, err = zstd.NewReader(nil, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxWindow(compressionWindow)); err != nil {
			return err
		}
	}
	defer func() {
		_ = z.Reset(nil)
		r.decoders.Put(z)
	}()
	var changes *ChangesReader
	if err = z.Reset(stored); err == nil {
		changes, err = NewChangesReader(z)
	}
	if err != nil {
		return damagedError{fmt.Errorf("%s is damaged: %w", r.nameOf(name), err)}
	}
	if err := fn(changes); err != nil {
		return fmt.Errorf("%s: %w", r.nameOf(name), err)
	}
	return nil
}
