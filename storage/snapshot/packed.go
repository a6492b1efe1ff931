package snapshot

import (
	"archive/tar"
	"archive/zip"
	"bufio"
	"compress/bzip2"
	"compress/gzip"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	"github.com/klauspost/compress/zstd"
)

// maxUnpackedBytes limits the size of an unpacked snapshot. For comparison, etcd recommends at most 8 GiB.
const maxUnpackedBytes = 64 << 30

// Unpack extracts a snapshot from a zip, tar, gzip, zstd or bzip2 file to a temporary file, and returns that file's path.
// For a plain snapshot it returns path itself. The caller must call cleanup afterwards.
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
		if _, isWriting := errors.AsType[*os.PathError](err); !isWriting {
			return "", noCleanup, fmt.Errorf("cannot unpack %s: %w", path, err)
		}
		return "", noCleanup, fmt.Errorf("cannot unpack %s to %s (set TMPDIR to use another temporary directory): %w", path, out.Name(), err)
	}
	return plainPath, cleanup, nil
}

// unlinkedDir begins the path of an unpacked snapshot.
const unlinkedDir = "/proc/self/fd/"

// nameOf returns a snapshot's name for messages.
func nameOf(path string) string {
	if strings.HasPrefix(path, unlinkedDir) {
		return "the unpacked snapshot"
	}
	return path
}

// unlinkEarly deletes the temporary file f while f is still open, so that nothing stays on disk if the process is
// killed. The returned path is under /proc, and can be used to open the deleted file. On systems without /proc, the
// path is f.Name(), and the file is not deleted until cleanup is called.
func unlinkEarly(f *os.File) (path string, cleanup func()) {
	path = fmt.Sprint(unlinkedDir, f.Fd())
	if _, err := os.Stat(path); err == nil && os.Remove(f.Name()) == nil {
		return path, func() { _ = f.Close() }
	}
	return f.Name(), func() {
		_ = f.Close()
		_ = os.Remove(f.Name())
	}
}

// A packing is a format in which a snapshot may be wrapped.
type packing struct {
	name string
	// magic stands at offset in a file of this format.
	offset int
	magic  string
	// open returns the content. It is nil if the user must unpack the file.
	open func(io.Reader) (io.Reader, error)
}

const (
	zipName = "zip"
	// headBytes is enough to tell every packing.
	headBytes = 512
	// maxPackings limits how deeply packings may be nested. A .tar.gz has two.
	maxPackings = 4
)

// packingOf returns the format of a file that begins with head, or nil.
func packingOf(head []byte) *packing {
	openZstd := func(r io.Reader) (io.Reader, error) { return zstd.NewReader(r, zstd.WithDecoderConcurrency(1)) } // It starts no goroutine.
	for _, p := range []packing{
		{name: "tar", offset: 257, magic: "ustar", open: openTar},
		{name: "gzip", magic: "\x1f\x8b", open: func(r io.Reader) (io.Reader, error) { return gzip.NewReader(r) }},
		{name: "zstd", magic: "\x28\xb5\x2f\xfd", open: openZstd},
		{name: "pzstd", magic: "\x50\x2a\x4d\x18", open: openZstd},
		{name: "bzip2", magic: "BZh", open: func(r io.Reader) (io.Reader, error) { return bzip2.NewReader(r), nil }},
		{name: zipName, magic: "PK\x03\x04"},
		{name: "xz", magic: "\xfd7zXZ\x00"},
		{name: "lz4", magic: "\x04\x22\x4d\x18"},
		{name: "7z", magic: "7z\xbc\xaf"},
	} {
		if len(head) > p.offset && strings.HasPrefix(string(head[p.offset:]), p.magic) {
			return &p
		}
	}
	return nil
}

// newDecompressor returns a reader of a packed file's content, or nil if the file is not packed.
func newDecompressor(in *os.File) (content io.Reader, err error) {
	head := make([]byte, headBytes)
	n, _ := in.ReadAt(head, 0) // Open reports a file that is too short or unreadable.
	switch p := packingOf(head[:n]); {
	case p == nil:
		return nil, nil
	case p.name == zipName: // Its directory is at its end, so it must be the outermost packing.
		content, err = openZip(in)
	default:
		content = in
	}
	for depth := 0; err == nil; depth++ {
		buffered := bufio.NewReader(content)
		if head, err = buffered.Peek(headBytes); err != nil {
			// Peek has consumed the error. Keep it for the reader of the content.
			content = io.MultiReader(strings.NewReader(string(head)), errorReader{err})
		} else {
			content = buffered
		}
		p := packingOf(head)
		if p == nil {
			return content, nil
		}
		if p.open == nil || depth == maxPackings {
			return nil, fmt.Errorf("the snapshot is packed with %s; unpack it, and give the file that it holds", p.name)
		}
		content, err = p.open(content)
	}
	return nil, err
}

// errorReader returns its error from every read.
type errorReader struct{ err error }

func (r errorReader) Read([]byte) (int, error) { return 0, r.err }

var errNoFile = errors.New("the archive contains no file")

func severalFilesError(first, second string) error {
	return fmt.Errorf("the archive contains several files, such as %q and %q: extract the snapshot from the archive, and use that file", first, second)
}

// isMetadata reports whether macOS has added a file to an archive.
func isMetadata(name string) bool {
	return strings.HasPrefix(name, "__MACOSX/") || strings.HasPrefix(filepath.Base(name), "._")
}

// A tarFile reads the only file of a tar archive. At its end it fails if there is another one.
type tarFile struct {
	in      io.Reader
	archive *tar.Reader
	name    string
}

func openTar(in io.Reader) (_ io.Reader, err error) {
	f := &tarFile{in: in, archive: tar.NewReader(in)}
	if f.name, err = f.next(); errors.Is(err, io.EOF) {
		err = errNoFile
	}
	return f, err
}

// next moves to the next file, and returns its name.
func (f *tarFile) next() (string, error) {
	for {
		h, err := f.archive.Next()
		if err != nil {
			return "", err
		}
		if (h.Typeflag == tar.TypeReg || h.Typeflag == tar.TypeGNUSparse) && !isMetadata(h.Name) {
			return h.Name, nil
		}
	}
}

func (f *tarFile) Read(b []byte) (int, error) {
	n, err := f.archive.Read(b)
	if !errors.Is(err, io.EOF) {
		return n, err
	}
	other, err := f.next()
	if err == nil {
		return n, severalFilesError(f.name, other)
	}
	// An outer packing verifies its checksum at its own end.
	if _, restErr := io.Copy(io.Discard, f.in); restErr != nil {
		return n, restErr
	}
	return n, err
}

// openZip returns the only file of a zip archive.
func openZip(in *os.File) (io.Reader, error) {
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
		if f.FileInfo().IsDir() || isMetadata(f.Name) {
			continue
		}
		if found != nil {
			return nil, severalFilesError(found.Name, f.Name)
		}
		found = f
	}
	if found == nil {
		return nil, errNoFile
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
