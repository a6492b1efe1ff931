//go:build !linux

package backupcmd

import (
	"errors"
	"os"
)

// createUnnamed fails, because only Linux can name a file later.
func createUnnamed(string) (file *os.File, link func(path string) error, err error) {
	return nil, nil, errors.ErrUnsupported
}
