//go:build linux

package main

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
)

// handOver gives a file or a tree to the user who has run this program with sudo, if there is one.
func (p *plan) handOver(root string) error {
	if p.owner < 0 {
		return nil
	}
	return filepath.WalkDir(root, func(path string, _ fs.DirEntry, err error) error {
		if err == nil {
			err = os.Lchown(path, p.owner, -1)
		}
		if errors.Is(err, fs.ErrNotExist) { // A running store deletes files.
			return nil
		}
		return err
	})
}
