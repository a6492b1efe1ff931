package engine

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"io/fs"
	"maps"
	"path/filepath"
	"strings"
	"sync"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// ephemeralFS encrypts the content of its files with keys that exist only in memory. So the files that a killed process
// leaves behind are unreadable.
//
// Each file has its own key for AES-CTR. That is safe only if no byte is written twice, so files can only be appended to.
// Pebble's checksums detect damage.
type ephemeralFS struct {
	vfs.FS

	mu sync.Mutex // guards keys, and is held while a name changes; no other lock is taken while it is held
	// keys maps the clean path of each file to its key.
	keys map[string]cipher.Block
}

// NewEphemeralFS returns a file system for temporary databases. It stores its files in base, and only the result can
// decrypt them.
func NewEphemeralFS(base FS) FS {
	return &ephemeralFS{FS: base, keys: map[string]cipher.Block{}}
}

func (e *ephemeralFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	var secret [32]byte
	_, _ = rand.Read(secret[:]) // It never fails.
	key, err := aes.NewCipher(secret[:])
	if err != nil {
		return nil, err
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	f, err := e.FS.Create(name, category)
	if err != nil {
		return nil, err
	}
	e.keys[filepath.Clean(name)] = key
	return &ephemeralFile{File: f, key: key}, nil
}

func (e *ephemeralFS) Open(name string, opts ...vfs.OpenOption) (vfs.File, error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	key := e.keys[filepath.Clean(name)]
	if key == nil {
		return nil, &fs.PathError{Op: "open", Path: name, Err: fs.ErrNotExist}
	}
	f, err := e.FS.Open(name, opts...)
	if err != nil {
		return nil, err
	}
	return &ephemeralFile{File: f, key: key}, nil
}

func (*ephemeralFS) OpenReadWrite(name string, _ vfs.DiskWriteCategory, _ ...vfs.OpenOption) (vfs.File, error) {
	return nil, &fs.PathError{Op: "open for overwriting", Path: name, Err: errors.ErrUnsupported}
}

func (e *ephemeralFS) ReuseForWrite(from, to string, category vfs.DiskWriteCategory) (vfs.File, error) {
	if err := e.Remove(from); err != nil {
		return nil, err
	}
	return e.Create(to, category)
}

func (e *ephemeralFS) Link(from, to string) error {
	e.mu.Lock()
	defer e.mu.Unlock()
	if err := e.FS.Link(from, to); err != nil {
		return err
	}
	e.keys[filepath.Clean(to)] = e.keys[filepath.Clean(from)]
	return nil
}

// Rename renames a file. It does not support directories.
func (e *ephemeralFS) Rename(from, to string) error {
	e.mu.Lock()
	defer e.mu.Unlock()
	if err := e.FS.Rename(from, to); err != nil {
		return err
	}
	key := e.keys[filepath.Clean(from)]
	delete(e.keys, filepath.Clean(from))
	e.keys[filepath.Clean(to)] = key
	return nil
}

func (e *ephemeralFS) Remove(name string) error {
	e.mu.Lock()
	defer e.mu.Unlock()
	if err := e.FS.Remove(name); err != nil {
		return err
	}
	delete(e.keys, filepath.Clean(name))
	return nil
}

func (e *ephemeralFS) RemoveAll(name string) error {
	e.mu.Lock()
	defer e.mu.Unlock()
	name = filepath.Clean(name)
	maps.DeleteFunc(e.keys, func(path string, _ cipher.Block) bool { return path == name || strings.HasPrefix(path, name+"/") })
	return e.FS.RemoveAll(name)
}

// Unwrap returns nil, so that no caller gets past the encryption.
func (*ephemeralFS) Unwrap() vfs.FS { return nil }

// ephemeralFile is a file of an ephemeralFS. It is open either for reading or for writing.
type ephemeralFile struct {
	vfs.File
	key cipher.Block
	// offset is the position of the next Read or Write.
	offset int64
	// buf holds the ciphertext during a Write.
	buf []byte
}

// xor encrypts or decrypts the bytes at an offset of the file.
func (f *ephemeralFile) xor(dst, src []byte, offset int64) {
	var counter, skipped [aes.BlockSize]byte
	binary.BigEndian.PutUint64(counter[8:], uint64(offset/aes.BlockSize))
	stream := cipher.NewCTR(f.key, counter[:])
	stream.XORKeyStream(skipped[:], skipped[:offset%aes.BlockSize])
	stream.XORKeyStream(dst, src)
}

func (f *ephemeralFile) Read(p []byte) (int, error) {
	n, err := f.File.Read(p)
	f.xor(p, p[:n], f.offset)
	f.offset += int64(n)
	return n, err
}

func (f *ephemeralFile) ReadAt(p []byte, offset int64) (int, error) {
	n, err := f.File.ReadAt(p, offset)
	if n > 0 {
		f.xor(p, p[:n], offset)
	}
	return n, err
}

func (f *ephemeralFile) Write(p []byte) (int, error) {
	f.buf = append(f.buf[:0], p...)
	f.xor(f.buf, f.buf, f.offset)
	n, err := f.File.Write(f.buf)
	f.offset += int64(n)
	return n, err
}

func (*ephemeralFile) WriteAt([]byte, int64) (int, error) { return 0, errors.ErrUnsupported }

// Fd hides the descriptor, through which a caller would get past the encryption.
func (*ephemeralFile) Fd() uintptr { return vfs.InvalidFd }
