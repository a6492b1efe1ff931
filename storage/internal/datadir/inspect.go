package datadir

import (
	"errors"
	"fmt"
	"io/fs"

	"github.com/pebbledash/pebbledash/storage/engine"
)

// OpenForInspection opens the data directory of a stopped member in read-only mode. It locks the directory, so that the
// member cannot start. It returns ErrLocked if the member is running.
func OpenForInspection(cfg Config) (*Dir, error) {
	return openReadOnly(cfg, (*Dir).loadExistingVersion)
}

// OpenForSalvage is like OpenForInspection, but accepts a damaged directory. The result may have no identity.
func OpenForSalvage(cfg Config) (*Dir, error) {
	return openReadOnly(cfg, func(d *Dir) error {
		if err := d.loadExistingVersion(); err != nil && !engine.IsDamage(err) {
			return d.WithCopies(err)
		}
		d.version, _ = d.readVersion() // The damage may be elsewhere.
		return d.CheckReadable()
	})
}

func openReadOnly(cfg Config, load func(*Dir) error) (*Dir, error) {
	d, err := New(cfg)
	if err != nil {
		return nil, err
	}
	d.fs = engine.ReadOnlyFS(d.fs)
	if _, err := d.fs.Stat(d.dir); errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("there is no data directory %s", d.dir)
	}
	if files := FilesDir(d.fs, d.dir); d.Exists(files) {
		d.dir = files
	}
	d.followLogDir(cfg.WALDir)
	// Check that this is a Pebbledash data directory before creating a LOCK file in it. Check again under the lock,
	// because the directory may have changed.
	if err := load(d); err != nil {
		return nil, err
	}
	if err := d.takeLock(); err != nil {
		if errors.Is(err, ErrLocked) {
			return nil, fmt.Errorf("%w: stop the member first, or inspect a copy of the directory", err)
		}
		return nil, err
	}
	if err := load(d); err != nil {
		return nil, errors.Join(err, d.Close())
	}
	return d, nil
}

func (d *Dir) loadExistingVersion() error {
	version, err := d.inspect()
	if err == nil && version == nil {
		err = fmt.Errorf("%s is not a member's data directory (it has no %s file): set --data-dir to the data "+
			"directory of a member", d.dir, versionName)
	}
	d.version = version
	return err
}

// CheckReadable returns an error if the directory cannot be listed, if state/ or raft/ is a broken link, or if this
// process lacks permission to read a database file. Pebble could report these problems as damage.
func (d *Dir) CheckReadable() error {
	for _, sub := range []string{StateName, logName, LogFilesName, HistoryName} {
		names, err := d.listContents(sub)
		for _, name := range names {
			f, openErr := d.fs.Open(d.fs.PathJoin(d.Path(sub), name))
			if openErr == nil {
				_ = f.Close() // Nothing was written.
			} else if errors.Is(openErr, fs.ErrPermission) {
				err = openErr
			}
		}
		if errors.Is(err, fs.ErrPermission) {
			return fmt.Errorf("cannot read data directory %s: %w", d.dir, err)
		}
	}
	return d.checkLinks()
}

// HasHistory reports whether the history's directory contains anything other than lost+found. It also returns true if
// listing the directory fails.
func (d *Dir) HasHistory() bool {
	names, err := d.listContents(HistoryName)
	return err != nil || len(names) > 0
}

// RestoredRevision returns the revision with which the cluster began, or 0 if it is unknown.
func (d *Dir) RestoredRevision() int64 {
	o, _, _ := d.ReadOrigin()
	return o.Revision
}

// WithCopies adds to an error where else in the directory there is data.
func (d *Dir) WithCopies(err error) error {
	copies, _ := d.Copies()
	for _, c := range copies {
		err = fmt.Errorf("%w; older files are in %s", err, c.Path)
	}
	return err
}

// LockStopped is like [Lock] for a command, which has no --wal-dir. It creates no directory.
func LockStopped(cfg Config) (*Dir, error) {
	d, err := New(cfg)
	if err != nil {
		return nil, err
	}
	if err := d.takeLock(); err != nil {
		return nil, err
	}
	d.followLogDir("")
	if err := d.lockLogDir(); err != nil {
		return nil, errors.Join(err, d.Close())
	}
	return d, nil
}
