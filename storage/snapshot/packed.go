package snapshot

import (
	"archive/zip"
	"bytes"
	"compress/gzip"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
)

// maxUnpackedBytes limits the size of an unpacked snapshot. For comparison, etcd recommends at most 8 GiB.
const maxUnpackedBytes = 64 << 30

// Unpack extracts a zip or gzip snapshot to a temporary file, and returns that file's path. For an uncompressed
// snapshot it returns path itself. The caller must call cleanup afterwards.
func Unpack(ctx context.Context, path string) (plainPath string, cleanup func(), err error) {
	return unpack(ctx, path, maxUnpackedBytes)
}

func unpack(ctx context.Context, path string, limit int64) (plainPath string, cleanup func(), err error) {
	noCleanup := func() {}
	in, err := os.Open(path)
	if err != nil {
		return "", noCleanup, fmt.Errorf("cannot open the snapshot: %w", err)
	}
	defer func() { _ = in.Close() }()
	content, err := newDecompressor(in)
	if err != nil {
		return path, noCleanup, fmt.Errorf("%s: %w", path, err)
	}
	if content == nil {
		return path, noCleanup, nil
	}
	out, err := os.CreateTemp("", "snapshot-*.db")
	if err != nil {
		return "", noCleanup, fmt.Errorf("cannot unpack %s (set TMPDIR to use another temporary directory): %w", path, err)
	}
	plainPath, cleanup = unlinkEarly(out)
	n, err := io.Copy(out, &contextReader{ctx, io.LimitReader(content, limit+1)})
	if n > limit {
		err = fmt.Errorf("the unpacked snapshot exceeds the limit of %d bytes; "+
			"to use a larger snapshot, unpack the file yourself", limit)
	}
	if err != nil {
		cleanup()
		return "", noCleanup, fmt.Errorf("cannot unpack %s to %s (set TMPDIR to use another temporary directory): %w", path, out.Name(), err)
	}
	return plainPath, cleanup, nil
}

// unlinkEarly deletes the temporary file f while f is still open, so that nothing stays on disk if the process is
// killed. The returned path is under /proc, and can be used to open the deleted file. On systems without /proc, the
// path is f.Name(), and the file is not deleted until cleanup is called.
func unlinkEarly(f *os.File) (path string, cleanup func()) {
	path = fmt.Sprint("/proc/self/fd/", f.Fd())
	if _, err := os.Stat(path); err == nil && os.Remove(f.Name()) == nil {
		return path, func() { _ = f.Close() }
	}
	return f.Name(), func() {
		_ = f.Close()
		_ = os.Remove(f.Name())
	}
}

// newDecompressor returns a reader of a compressed file's content, or nil if the file is not compressed.
func newDecompressor(in *os.File) (io.Reader, error) {
	magic := make([]byte, 4)
	if _, err := in.ReadAt(magic, 0); err != nil {
		return nil, nil //nolint:nilerr // Open reports a file that is too short
	}
	switch {
	case bytes.HasPrefix(magic, []byte{0x1f, 0x8b}):
		return gzip.NewReader(in)
	case !bytes.Equal(magic, []byte("PK\x03\x04")):
		return nil, nil
	}
	info, err := in.Stat()
	if err != nil {
		return nil, err
	}
	archive, err := zip.NewReader(in, info.Size())
	if err != nil {
		return nil, err
	}
	var found *zip.File
	for _, f := range archive.File {
		if f.FileInfo().IsDir() || strings.HasPrefix(f.Name, "__MACOSX/") {
			continue
		}
		if found != nil {
			return nil, fmt.Errorf("the archive contains several files, such as %q and %q: extract the snapshot from the archive, and use that file", found.Name, f.Name)
		}
		found = f
	}
	if found == nil {
		return nil, errors.New("the archive contains no file")
	}
	return found.Open()
}

// contextReader is a reader that fails once ctx is done.
type contextReader struct {
	ctx context.Context
	io.Reader
}

func (r *contextReader) Read(b []byte) (int, error) {
	if err := r.ctx.Err(); err != nil {
		return 0, err
	}
	return r.Reader.Read(b)
}
