//go:build !linux

package engine

import "errors"

func fallocate(uintptr, int64, int64) error { return errors.ErrUnsupported }
