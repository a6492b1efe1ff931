//go:build !linux

package engine

import (
	"errors"
	"os"
)

// CreateUnnamed fails, because only Linux can name a file later.
func CreateUnnamed(string) (*os.File, error) { return nil, errors.ErrUnsupported }

// LinkUnnamed fails, as CreateUnnamed does.
func LinkUnnamed(*os.File, string) error { return errors.ErrUnsupported }
