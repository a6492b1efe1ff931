package datadir

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/internal/identity"
)

// WriteOrigin durably writes o to the ORIGIN file.
func (d *Dir) WriteOrigin(o identity.Origin) error {
	if err := d.replaceFile(originName, encodeChecked(o)); err != nil {
		return fmt.Errorf("member: cannot write %s: %w", d.Path(originName), err)
	}
	return nil
}

// ReadOrigin reads the ORIGIN file, and reports whether the file exists.
func (d *Dir) ReadOrigin() (o identity.Origin, found bool, err error) {
	content, err := d.ReadFile(originName)
	if errors.Is(err, fs.ErrNotExist) {
		return o, false, nil
	}
	if err == nil {
		err = decodeChecked(content, &o)
	}
	if err != nil {
		return o, true, engine.Damaged(d.Path(originName), fmt.Errorf("%w (you can copy it from any other member, or delete it)", err))
	}
	return o, true, nil
}

// SealOrigin adds the checksum to a file ORIGIN that an older release has written.
func (d *Dir) SealOrigin(o identity.Origin) error {
	if content, err := d.ReadFile(originName); err != nil || bytes.Contains(content, []byte(checksumKey)) {
		return err
	}
	return d.WriteOrigin(o)
}
