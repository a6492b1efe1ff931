package engine

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// UnnamedFS is the operating system's file system, but a killed process leaves its new files empty. Until
// [UnnamedFS.Publish], the content of each is in a file without a name. If the system cannot give one, the content is written
// as usual.
//
// It serves one database, and so does not rename directories.
type UnnamedFS struct {
	vfs.FS

	// maxFiles leaves half of the process's descriptors to others.
	maxFiles uint64

	mu sync.Mutex // guards contents, and is held while a handle is in use; no other lock is taken while it is held
	// contents maps the clean path of each empty file to its content.
	contents map[string]*os.File
}

// NewUnnamedFS returns an UnnamedFS. The caller must close it.
func NewUnnamedFS() *UnnamedFS {
	var limit syscall.Rlimit
	_ = syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit) // It fails only for an unknown resource.
	return &UnnamedFS{FS: OSFS(), maxFiles: limit.Cur / 2, contents: map[string]*os.File{}}
}

// handleOf returns the path by which this process can reach an open file.
func handleOf(file *os.File) string { return fmt.Sprint("/proc/self/fd/", file.Fd()) }

func (u *UnnamedFS) resolveLocked(name string) string {
	if content := u.contents[filepath.Clean(name)]; content != nil {
		return handleOf(content)
	}
	return name
}

func (u *UnnamedFS) forgetLocked(name string) {
	name = filepath.Clean(name)
	if content := u.contents[name]; content != nil {
		_ = content.Close() // Nothing is written through this descriptor.
		delete(u.contents, name)
	}
}

// Create implements [vfs.FS].
func (u *UnnamedFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.forgetLocked(name)
	named, err := u.FS.Create(name, category)
	if err != nil || uint64(len(u.contents)) >= u.maxFiles {
		return named, err
	}
	if content, err := CreateUnnamed(filepath.Dir(name)); err == nil {
		_ = named.Close() // It is empty.
		u.contents[filepath.Clean(name)] = content
		return u.FS.OpenReadWrite(handleOf(content), category)
	}
	return named, nil
}

// Open implements [vfs.FS].
func (u *UnnamedFS) Open(name string, opts ...vfs.OpenOption) (vfs.File, error) {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.FS.Open(u.resolveLocked(name), opts...)
}

// OpenReadWrite implements [vfs.FS]. A file that it creates is an ordinary one.
func (u *UnnamedFS) OpenReadWrite(name string, category vfs.DiskWriteCategory, opts ...vfs.OpenOption) (vfs.File, error) {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.FS.OpenReadWrite(u.resolveLocked(name), category, opts...)
}

// Stat implements [vfs.FS].
func (u *UnnamedFS) Stat(name string) (vfs.FileInfo, error) {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.FS.Stat(u.resolveLocked(name))
}

// ReuseForWrite implements [vfs.FS].
func (u *UnnamedFS) ReuseForWrite(from, to string, category vfs.DiskWriteCategory) (vfs.File, error) {
	if err := u.Remove(from); err != nil {
		return nil, err
	}
	return u.Create(to, category)
}

// Link fails, so Pebble copies the file.
func (*UnnamedFS) Link(_, to string) error {
	return &fs.PathError{Op: "link", Path: to, Err: errors.ErrUnsupported}
}

// Rename implements [vfs.FS].
func (u *UnnamedFS) Rename(from, to string) error {
	u.mu.Lock()
	defer u.mu.Unlock()
	if err := u.FS.Rename(from, to); err != nil {
		return err
	}
	content := u.contents[filepath.Clean(from)]
	delete(u.contents, filepath.Clean(from))
	u.forgetLocked(to)
	if content != nil {
		u.contents[filepath.Clean(to)] = content
	}
	return nil
}

// Remove implements [vfs.FS].
func (u *UnnamedFS) Remove(name string) error {
	u.mu.Lock()
	defer u.mu.Unlock()
	if err := u.FS.Remove(name); err != nil {
		return err
	}
	u.forgetLocked(name)
	return nil
}

// RemoveAll implements [vfs.FS].
func (u *UnnamedFS) RemoveAll(name string) error {
	u.mu.Lock()
	defer u.mu.Unlock()
	for path := range u.contents {
		if strings.HasPrefix(path+"/", filepath.Clean(name)+"/") {
			u.forgetLocked(path)
		}
	}
	return u.FS.RemoveAll(name)
}

// Unwrap returns nil, so that no caller takes a file for empty.
func (*UnnamedFS) Unwrap() vfs.FS { return nil }

// Publish durably puts each content in the place of its empty file.
func (u *UnnamedFS) Publish() error {
	u.mu.Lock()
	defer u.mu.Unlock()
	dirs := map[string]bool{}
	for name, content := range u.contents {
		if err := os.Remove(name); err != nil {
			return err
		}
		if err := LinkUnnamed(content, name); err != nil {
			return err
		}
		dirs[filepath.Dir(name)] = true
	}
	var errs []error
	for _, content := range u.contents {
		errs = append(errs, content.Sync()) // Its count of links has changed.
	}
	for dir := range dirs {
		errs = append(errs, SyncDir(u.FS, dir))
	}
	return errors.Join(errs...)
}

// Close discards the contents that were not published.
func (u *UnnamedFS) Close() {
	u.mu.Lock()
	defer u.mu.Unlock()
	for name := range u.contents {
		u.forgetLocked(name)
	}
}
