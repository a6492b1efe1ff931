package datadir

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/internal/identity"
)

// A Concern is a fault of the set-up with which a member can run.
type Concern struct {
	Summary, Remedy string
	// RisksData is set if acknowledged writes can be lost because of it.
	RisksData bool
}

// Concerns returns what is wrong with the places of a directory in use.
func (d *Dir) Concerns(home identity.Home) []Concern {
	logFlag := "--wal-dir"
	if d.walDir == "" {
		logFlag = "the raft log"
	}
	all := append(checkLasting("--data-dir", home.Place), checkLasting(logFlag, home.Log)...)
	if d.logConcern.Summary != "" {
		all = append(all, d.logConcern)
	}
	if d.lacksHardLinks {
		all = append(all, noHardLinks(d.dir))
	}
	return all
}

func checkLasting(name string, p identity.Place) []Concern {
	if !p.IsVolatile {
		return nil
	}
	return []Concern{{
		Summary:   fmt.Sprintf("%s (%s) is on a temporary volume of type %s, which ends with its container, its pod or a reboot", name, p.Dir, p.Type),
		Remedy:    "put it on a persistent volume; acknowledged writes are lost if a majority of the members lose these files",
		RisksData: true,
	}}
}

func noHardLinks(dir string) Concern {
	return Concern{
		Summary: fmt.Sprintf("the file system of %s has no hard links, so the member copies its files instead", dir),
		Remedy:  "keep room for a second copy of the data, which backups and raft snapshots need, or use ext4 or XFS",
	}
}

// HasHardLinks reports whether a link to a file takes no space. REQUIRES: Use has returned.
func (d *Dir) HasHardLinks() bool { return !d.lacksHardLinks }

// lacksHardLinks tries to link a file, and removes the link. A full disk says nothing.
func lacksHardLinks(fsys engine.FS, file, link string) bool {
	_ = fsys.Remove(link) // An earlier process may have left it.
	err := fsys.Link(file, link)
	_ = fsys.Remove(link)
	return errors.Is(err, errors.ErrUnsupported)
}

// A copyingFS makes Pebble copy a file that it cannot link. Linux reports a file system without hard links as EPERM, which
// Pebble takes for a lack of rights.
type copyingFS struct{ engine.FS }

// Link implements engine.FS.
func (c copyingFS) Link(from, to string) error {
	err := c.FS.Link(from, to)
	if errors.Is(err, syscall.EPERM) {
		return &os.LinkError{Op: "link", Old: from, New: to, Err: errors.ErrUnsupported}
	}
	return err
}

// Unwrap implements engine.FS.
func (c copyingFS) Unwrap() engine.FS { return c.FS }

// TryFileSystem does in a folder of dir what a member will do there, and removes that folder. It returns an error if a member
// could not run. flag names the directory. A raft log needs no hard links.
func TryFileSystem(flag, dir string, isLog bool) (concerns []Concern, err error) {
	d, err := New(Config{Dir: dir})
	if err != nil {
		return nil, err
	}
	place, _ := d.placeOf(dir, readMounts())
	concerns = checkLasting(flag, place)
	// The dot hides the folder from a conversion.
	trial, err := os.MkdirTemp(dir, ".probe")
	if err != nil {
		return concerns, fmt.Errorf("cannot write to %s: %w", dir, err)
	}
	defer func() { err = errors.Join(err, os.RemoveAll(trial)) }()
	lock, err := d.fs.Lock(filepath.Join(trial, lockName))
	if err != nil {
		return concerns, fmt.Errorf("cannot lock a file in %s: %w", dir, err)
	}
	if err := errors.Join(d.at(trial).replaceFile(versionName, nil), lock.Close()); err != nil {
		return concerns, fmt.Errorf("cannot write, sync and rename a file in %s: %w", dir, err)
	}
	if !isLog && lacksHardLinks(copyingFS{d.fs}, filepath.Join(trial, versionName), filepath.Join(trial, tempName)) {
		concerns = append(concerns, noHardLinks(dir))
	}
	return concerns, nil
}
