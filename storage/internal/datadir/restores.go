package datadir

import (
	"errors"
	"fmt"
	"io/fs"
	"slices"
)

// restoresFile is the content of the file RESTORES. Its name and layout are part of the file format, and should not be changed.
type restoresFile struct {
	IDs []string `json:"ids"`
}

// EarlierRestores returns the IDs of the restores whose clusters the member has left for a later one.
func (d *Dir) EarlierRestores() ([]string, error) {
	var file restoresFile
	content, err := d.ReadFile(restoresName)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err == nil {
		err = decodeChecked(content, &file)
	}
	if err != nil {
		return nil, fmt.Errorf("cannot read %s, which lists the earlier restores: %w; if this restore is a new one, delete the file", d.Path(restoresName), err)
	}
	return file.IDs, nil
}

// AddEarlierRestore durably adds an ID to those of [Dir.EarlierRestores].
func (d *Dir) AddEarlierRestore(id string) error {
	ids, err := d.EarlierRestores()
	if err != nil || slices.Contains(ids, id) {
		return err
	}
	return d.replaceFile(restoresName, encodeChecked(restoresFile{IDs: append(ids, id)}))
}
