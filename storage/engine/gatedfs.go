package engine

import (
	"os"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// GatedFS wraps fs so that each change of a directory, and each opening for writing, first calls check, and fails with its
// error. Open files are not wrapped.
func GatedFS(fs FS, check func() error) FS { return &gatedFS{fs, check} }

type gatedFS struct {
	vfs.FS
	check func() error
}

func (g *gatedFS) Create(name string, category vfs.DiskWriteCategory) (File, error) {
	if err := g.check(); err != nil {
		return nil, err
	}
	return g.FS.Create(name, category)
}

func (g *gatedFS) OpenReadWrite(name string, category vfs.DiskWriteCategory, opts ...vfs.OpenOption) (File, error) {
	if err := g.check(); err != nil {
		return nil, err
	}
	return g.FS.OpenReadWrite(name, category, opts...)
}

func (g *gatedFS) ReuseForWrite(from, to string, category vfs.DiskWriteCategory) (File, error) {
	if err := g.check(); err != nil {
		return nil, err
	}
	return g.FS.ReuseForWrite(from, to, category)
}

func (g *gatedFS) Link(from, to string) error {
	if err := g.check(); err != nil {
		return err
	}
	return g.FS.Link(from, to)
}

func (g *gatedFS) Rename(from, to string) error {
	if err := g.check(); err != nil {
		return err
	}
	return g.FS.Rename(from, to)
}

func (g *gatedFS) Remove(name string) error {
	if err := g.check(); err != nil {
		return err
	}
	return g.FS.Remove(name)
}

func (g *gatedFS) RemoveAll(name string) error {
	if err := g.check(); err != nil {
		return err
	}
	return g.FS.RemoveAll(name)
}

func (g *gatedFS) MkdirAll(dir string, mode os.FileMode) error {
	if err := g.check(); err != nil {
		return err
	}
	return g.FS.MkdirAll(dir, mode)
}

func (g *gatedFS) Unwrap() vfs.FS { return g.FS }
