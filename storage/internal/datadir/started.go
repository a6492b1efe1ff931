package datadir

import (
	"errors"
	"fmt"
	"io/fs"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// The empty file STARTED is created once core's state is on disk. If the marker exists
// but the raft log is missing, the member is not new: its data is lost or not mounted. Older releases ignore the
// file.

// MarkStarted creates the file STARTED, unless it exists. The file records that core's state has reached the disk.
//
// REQUIRES: core's state is durable.
func (d *Dir) MarkStarted() error {
	_, err := d.fs.Stat(d.Path(startedName))
	if errors.Is(err, fs.ErrNotExist) {
		err = errors.Join(d.WriteFile(startedName, nil, true), engine.SyncDir(d.fs, d.dir))
	}
	if err != nil {
		return fmt.Errorf("member: cannot create %s: %w", d.Path(startedName), err)
	}
	return nil
}

// CheckNotLost returns an error if the directory once held data that is now missing. The caller passes core's applied
// position, and whether core has a raft log.
func (d *Dir) CheckNotLost(applied mvcc.Applied, hasLog bool) error {
	if err := d.checkLogNotLost(hasLog); err != nil {
		return err
	}
	o, _, err := d.ReadOrigin()
	if id, _ := d.Identity(); err != nil || hasLog || id.Joined || max(applied.Revision, mvcc.FirstRevision) >= o.Revision {
		return err
	}
	return fmt.Errorf("data directory %s was restored from %s, but the restored data is missing from %s: "+
		"check that all volumes are mounted, or restore again", d.dir, o, d.StateDir())
}

// checkLogNotLost refuses a member that has run before, but has no raft log. Even if its state is intact, such a member
// has forgotten its votes and its latest writes.
func (d *Dir) checkLogNotLost(hasLog bool) error {
	if hasLog {
		return nil
	}
	switch _, err := d.fs.Stat(d.Path(startedName)); {
	case errors.Is(err, fs.ErrNotExist):
		return nil
	case err != nil:
		return fmt.Errorf("member: cannot read %s: %w", d.Path(startedName), err)
	}
	return fmt.Errorf("the member in %s has run before, but its raft log is missing: check that all volumes are mounted", d.dir)
}
