package datadir

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"

	"github.com/pebbledash/pebbledash/storage/engine"
)

// raise is the content of the file RAISE. The file exists from a loss of writes until the cluster has raised its revision.
// An operator may create it empty.
type raise struct {
	// Floor is the greatest revision that is known to have been given, or 0.
	Floor int64 `json:"floor"`
}

// RequestRaise durably notes that the cluster must raise its revision above floor before it serves. An earlier request
// with a higher floor stays.
func (d *Dir) RequestRaise(floor int64) error {
	earlier, _, err := d.ReadRaise()
	if err != nil {
		return err
	}
	if err := d.replaceFile(raiseName, encodeChecked(raise{max(floor, earlier)})); err != nil {
		return fmt.Errorf("member: cannot write %s: %w", d.Path(raiseName), err)
	}
	return nil
}

// ReadRaise returns what RequestRaise has noted, if anything.
func (d *Dir) ReadRaise() (floor int64, isRequested bool, err error) {
	content, err := d.ReadFile(raiseName)
	if errors.Is(err, fs.ErrNotExist) {
		return 0, false, nil
	}
	var r raise
	if err == nil && len(bytes.TrimSpace(content)) > 0 {
		err = decodeChecked(content, &r)
	}
	if err != nil {
		return 0, false, fmt.Errorf("member: cannot read %s: %w; restore this member again, or empty the file", d.Path(raiseName), err)
	}
	return r.Floor, true, nil
}

// DropRaise durably removes the note of RequestRaise.
func (d *Dir) DropRaise() error {
	return engine.RemoveFile(d.fs, d.Path(raiseName))
}
