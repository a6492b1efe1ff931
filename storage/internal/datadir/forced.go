package datadir

import (
	"errors"
	"io/fs"

	"github.com/pebbledash/pebbledash/storage/engine"
)

// WasForced reports whether the last start had --force-new-cluster.
func (d *Dir) WasForced() (bool, error) {
	_, err := d.fs.Stat(d.Path(forcedName))
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	return err == nil, err
}

// RecordForced durably notes whether this start has --force-new-cluster.
func (d *Dir) RecordForced(isForced bool) error {
	if wasForced, err := d.WasForced(); err != nil || wasForced == isForced {
		return err
	}
	if isForced {
		return d.replaceFile(forcedName, nil)
	}
	return engine.RemoveFile(d.fs, d.Path(forcedName))
}
