package backup

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"strings"
	"syscall"
	"time"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/flock"
	"github.com/pebbledash/pebbledash/storage/engine"
)

// These file names occur only in a repository that is a directory. They are part of the file format.
const (
	lockName       = "lock"
	createLockName = "create.lock"
	tempName       = "tmp"
	lostAndFound   = "lost+found"
)

const (
	dirMode       = 0o700
	writeCategory = "pebbledash-backup"
	// segmentTempPrefix is the name prefix of the temporary file to which a segment is written. Clean deletes such a
	// file only when it is older than segmentTempTTL, because another process may be writing it without a lock.
	segmentTempPrefix = "segment-"
	segmentTempTTL    = time.Hour
)

// directory is a Store in a directory. It writes an object in tmp/, syncs it, and renames it.
type directory struct {
	fs    engine.FS
	root  string
	clock clock.Clock
	// useFlock enables file locks. It is false if no other process can access the file system.
	useFlock bool
}

func (d *directory) String() string { return d.root }

func (d *directory) path(name string) string { return d.fs.PathJoin(d.root, name) }

func (d *directory) List(ctx context.Context, dir string, fn func(string, int64) error) error {
	return d.ListObjects(ctx, dir, func(o Object) error { return fn(o.Name, o.Size) })
}

func (d *directory) ListObjects(ctx context.Context, dir string, fn func(Object) error) error {
	names, err := d.fs.List(d.path(dir))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	for _, name := range names {
		if name = path.Join(dir, name); name == lostAndFound {
			continue
		}
		switch info, statErr := d.fs.Stat(d.path(name)); {
		case errors.Is(statErr, fs.ErrNotExist):
			// The file was listed, but Stat cannot find it. This may be a glitch of the file system, so report
			// manifests and the REPOSITORY file to fn anyway. If a manifest seemed to be gone, Prune would delete that
			// backup's files. If REPOSITORY seemed to be gone, a writer could overwrite it.
			if dir == backupsName || name == labelName {
				err = fn(Object{Name: name})
			}
		case statErr != nil:
			err = statErr
		case info.IsDir():
			err = d.ListObjects(ctx, name, fn)
		default:
			err = fn(Object{Name: name, Size: info.Size(), Modified: info.ModTime()})
		}
		if err != nil {
			return err
		}
	}
	return ctx.Err()
}

func (d *directory) Get(_ context.Context, name string) (io.ReadCloser, error) {
	return d.fs.Open(d.path(name))
}

func (d *directory) Put(_ context.Context, name string) (Upload, error) {
	temp := rand.Text()
	if strings.HasPrefix(name, changesName+"/") || strings.HasPrefix(name, rehearsalsName+"/") { // These are written without a lock.
		temp = segmentTempPrefix + temp
	}
	u := &fileUpload{d: d, name: name, temp: d.path(path.Join(tempName, temp))}
	err := d.makeDir(d.path(tempName))
	if err == nil {
		u.out, err = d.fs.Create(u.temp, writeCategory)
	}
	return u, err
}

// makeDir creates a directory and its parents, durably.
func (d *directory) makeDir(dir string) error {
	parent := d.fs.PathDir(dir)
	if _, err := d.fs.Stat(dir); !errors.Is(err, fs.ErrNotExist) || parent == dir {
		return err
	}
	if err := d.makeDir(parent); err != nil {
		return err
	}
	if err := d.fs.MkdirAll(dir, dirMode); err != nil {
		return err
	}
	return engine.SyncDir(d.fs, parent)
}

type fileUpload struct {
	d          *directory
	name, temp string
	out        engine.File
	buf        []byte
	renamed    bool
}

func (u *fileUpload) Write(p []byte) (int, error) {
	u.buf = append(u.buf[:0], p...) // File.Write may modify its argument.
	return u.out.Write(u.buf)
}

func (u *fileUpload) Commit() error {
	d := u.d
	to := u.d.path(u.name)
	err := errors.Join(u.out.Sync(), u.out.Close())
	u.out = nil
	if err == nil {
		err = d.makeDir(d.fs.PathDir(to))
	}
	if err == nil {
		err = d.fs.Rename(u.temp, to)
		u.renamed = err == nil
	}
	// Sync all parent directories, even those that already existed. A killed writer may have left them unsynced.
	for name := u.name; err == nil && name != "."; {
		name = path.Dir(name)
		err = engine.SyncDir(d.fs, d.path(name))
	}
	return err
}

func (u *fileUpload) Abort() {
	if u.out != nil {
		_ = u.out.Close()
		u.out = nil
	}
	if !u.renamed {
		_ = u.d.fs.Remove(u.temp)
	}
}

func (d *directory) Remove(_ context.Context, names []string) error {
	// First make any earlier deletion of a manifest durable. Otherwise a power failure could bring back a manifest that
	// lists files we have removed.
	if err := engine.SyncDir(d.fs, d.path(backupsName)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	dirs := map[string]bool{}
	for _, name := range names {
		if err := d.fs.Remove(d.path(name)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		dirs[path.Dir(name)] = true
	}
	for dir := range dirs {
		if err := engine.SyncDir(d.fs, d.path(dir)); err != nil {
			return err
		}
	}
	return nil
}

func (d *directory) Clean(context.Context) error {
	temps, err := d.fs.List(d.path(tempName))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	ownNames := ownNamesPattern()
	for _, name := range temps {
		// Keep files that this repository did not create. Also keep a file named REPOSITORY, because tmp/ may be a
		// separate repository.
		if name == labelName || !ownNames.MatchString(path.Join(tempName, name)) {
			continue
		}
		temp := d.path(path.Join(tempName, name))
		if strings.HasPrefix(name, segmentTempPrefix) {
			if info, err := d.fs.Stat(temp); err != nil || d.clock.Since(info.ModTime()).Abs() < segmentTempTTL {
				continue
			}
		}
		if err := d.fs.Remove(temp); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	// Sync all directories of backup files. A crashed backup may have added files without making them durable, and the
	// next backup may reuse those files.
	dirs, err := d.fs.List(d.path(filesName))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	for _, dir := range append(dirs, ".") {
		err = errors.Join(err, engine.SyncDir(d.fs, d.path(path.Join(filesName, dir))))
	}
	return err
}

// Lock uses flock, so a lock is released when its process exits. A ToPrune lock excludes all other locks, even those
// of readers. Two ToCreate locks exclude each other.
func (d *directory) Lock(_ context.Context, use LockPurpose) (Lock, error) {
	var held flocks
	if !d.useFlock {
		return &held, nil
	}
	err := held.acquire(d.path(lockName), use == ToPrune)
	if err == nil && use == ToCreate {
		err = held.acquire(d.path(createLockName), true)
	}
	if err != nil {
		return nil, errors.Join(err, held.Close())
	}
	return &held, nil
}

func (*directory) LocksExpire() bool { return false }

// flocks holds the open files that are locked with flock.
type flocks []*flock.Lock

// acquire opens and locks the file at path. It adds the open file to l.
func (l *flocks) acquire(path string, exclusive bool) error {
	mode := flock.Shared
	flags := os.O_RDONLY | os.O_CREATE
	if exclusive {
		mode = flock.Exclusive
		flags = os.O_RDWR | os.O_CREATE
	}
	f, err := flock.Open(path, flags, mode)
	if !exclusive && (errors.Is(err, syscall.EROFS) || errors.Is(err, fs.ErrPermission)) {
		// The repository is read-only. If the lock file cannot be opened at all, continue without a lock.
		if f, err = flock.Open(path, os.O_RDONLY, mode); err != nil && !errors.Is(err, flock.ErrLocked) {
			return nil
		}
	}
	if errors.Is(err, flock.ErrLocked) {
		return fmt.Errorf("%w: another process has locked %s; try again when it is done", ErrInUse, path)
	}
	if err != nil {
		return err
	}
	*l = append(*l, f)
	return f.Err()
}

func (*flocks) Err() error { return nil }

func (l *flocks) Close() (err error) {
	for _, f := range *l {
		err = errors.Join(err, f.Close())
	}
	*l = nil
	return err
}
