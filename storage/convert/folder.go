package convert

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/flock"
	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/etcddir"
	"github.com/pebbledash/pebbledash/storage/internal/datadir"
	"github.com/pebbledash/pebbledash/storage/member"
)

// The names in member/. They are part of the file format, and should not be changed.
const (
	// convertingName holds the new files in its own folder member/. The decision renames it to convertedName.
	convertingName = "converting"
	convertedName  = datadir.ConvertedName
	// revertingName holds etcd's new files. The member serves no clients while it exists. The decision renames it to
	// revertedName.
	revertingName = datadir.RevertingName
	revertedName  = datadir.RevertedName
	// planName is the file in these directories that holds a [build] or an [attempt].
	planName = "PLAN"
	// exportName is the file in revertingName that holds an [export], once that is complete.
	exportName = "EXPORT"
	// resultName is the file in revertingName that holds a [RevertResult].
	resultName = "RESULT"
	// leftName holds the attempt that has given the directory to etcd.
	leftName = "LEFT"
	// requestName asks the running member to revert. It answers in outcomeName.
	requestName = "REVERT"
	outcomeName = "OUTCOME"
	// takenSuffix is added to requestName while the member checks the cluster. An interrupted command removes that file.
	takenSuffix = ".taken"
	// trialName asks the running member whether it would revert. It answers in outcomeName.
	trialName = "REVERT.dry"
	// aliveName exists for a moment, see showLife.
	aliveName = ".alive"
)

// pollInterval is how often a member looks again at what it waits for.
const pollInterval = 200 * time.Millisecond

// A Folder is the folder member/ of a data directory.
type Folder struct {
	// DataDir and WALDir are the flags. WALDir may be empty.
	DataDir, WALDir string
	// QuotaBytes is the member's --quota-backend-bytes, which etcd is likely to get too. It is 0 if it is unknown, and
	// negative if there is no quota.
	QuotaBytes int64
	// FlagChanges says what must change in the member's flags for etcd. It is empty if nothing must, or if that is unknown.
	FlagChanges string

	// onStep, if set, is called after each durable step. Tests use it to kill the member.
	onStep func()
	// disk, if set, reports the free space. Tests use it to fill the disk.
	disk engine.FS
}

// Config configures the work of a starting member.
type Config struct {
	// Member is the member's configuration. Its Clock, Logger and Routes must be set.
	Member member.Config
	// FitRoutes adapts the routes to the keys in etcd's database. It may be nil.
	FitRoutes func(context.Context, *member.RestoreConfig) error
	// OnStatus receives a text that says what the member does or waits for.
	OnStatus func(string)
}

// HasWork reports whether a start will call [Folder.Run] instead of opening the data.
func (f Folder) HasWork() bool {
	return datadir.Survey(datadir.Config{DataDir: f.DataDir}).IsConverting
}

// Recover finishes an exchange of files that was interrupted.
func (f Folder) Recover() error {
	if !exists(f.path(convertedName)) && !exists(f.path(revertedName)) {
		return nil
	}
	unlock, err := f.lock()
	if err != nil {
		return err
	}
	defer unlock()
	if err := f.installOurs(); err != nil {
		return err
	}
	return f.installEtcds()
}

// Run converts or reverts the directory, together with the other members. It closes cfg.Member.PeerListeners. After
// success the member must start again. In a directory that waits for etcd, Run returns only when ctx ends.
func (f Folder) Run(ctx context.Context, cfg Config) error {
	unlock, err := f.lock()
	if err != nil {
		return err
	}
	defer unlock()
	if !member.HoldsEtcd(f.DataDir) {
		return f.revert(ctx, cfg)
	}
	dir, err := etcddir.Open(ctx, f.path(), f.walDir())
	if errors.Is(err, etcddir.ErrNoLog) {
		return fmt.Errorf("%w: check --wal-dir; if only the database is left, use \"pebbledash snapshot restore\"", err)
	}
	if err != nil {
		return fmt.Errorf("cannot convert etcd's data, which is unchanged: %w; check that etcd can run here, and is stopped", err)
	}
	if left := new(attempt); dir.IsUnused() && readJSON(f.path(leftName), left) == nil {
		if err := dir.Close(); err != nil {
			return err
		}
		return f.awaitEtcd(ctx, cfg, left.ID, dir.Cluster.Members, dir.MemberID)
	}
	if err := f.convert(ctx, cfg, dir); err != nil {
		// After a disk failure, an import may still be reading the database, and Close waits for that.
		go func() { _ = dir.Close() }()
		return err
	}
	return dir.Close()
}

func (f Folder) path(names ...string) string {
	return filepath.Join(f.DataDir, member.FolderName, filepath.Join(names...))
}

func (f Folder) walDir() string { return cmp.Or(f.WALDir, f.path(etcddir.WALName)) }

// freeBytes returns the free space in member/, or the greatest number if that is unknown.
func (f Folder) freeBytes() uint64 {
	if left, _, known, err := engine.SpaceLeft(cmp.Or(f.disk, engine.OSFS()), f.path()); err == nil && known {
		return left
	}
	return math.MaxUint64
}

func (f Folder) isSealed() bool { return exists(etcddir.SealPath(f.walDir())) }

// lock keeps other processes from converting or reverting. It creates no file.
func (f Folder) lock() (unlock func(), err error) {
	// Go on if the file system has no locks.
	dir, err := flock.Open(f.path(), os.O_RDONLY, flock.Exclusive)
	if errors.Is(err, flock.ErrLocked) {
		return nil, fmt.Errorf("%w: another process is converting %s", member.ErrLocked, f.DataDir)
	}
	if err != nil {
		return nil, err
	}
	return func() { _ = dir.Close() }, nil
}

// steps runs the functions in order, until one fails.
func (f Folder) steps(steps ...func() error) error {
	for _, step := range steps {
		if err := step(); err != nil {
			return err
		}
		if f.onStep != nil {
			f.onStep()
		}
	}
	return nil
}

// move durably renames a file or directory, and creates the new parent if necessary.
func (f Folder) move(from, to string) error {
	return f.steps(func() error {
		if err := makeDir(filepath.Dir(to)); err != nil {
			return err
		}
		return errors.Join(os.Rename(from, to), syncDir(filepath.Dir(to)), syncDir(filepath.Dir(from)))
	})
}

// commit records a decision by renaming a directory in member/. It installs the new files only if that is durable.
func (f Folder) commit(from, to string, install func() error) error {
	if err := f.move(f.path(from), f.path(to)); err != nil {
		return err
	}
	return install()
}

// discard durably deletes a directory in member/. It begins with the plan, so the rest never counts as complete.
func (f Folder) discard(name string) error {
	return f.steps(func() error { return remove(f.path(name, planName)) }, func() error { return remove(f.path(name)) })
}

// exists reports whether path may exist. An unreadable path counts, so that its user fails.
func exists(path string) bool {
	_, err := os.Lstat(path)
	return !errors.Is(err, os.ErrNotExist) && !errors.Is(err, syscall.ENOTDIR)
}

func isDir(path string) bool {
	info, err := os.Stat(path)
	return err == nil && info.IsDir()
}

func syncDir(dir string) error { return engine.SyncDir(engine.OSFS(), dir) }

func makeDir(dir string) error {
	if exists(dir) {
		return nil
	}
	if err := makeDir(filepath.Dir(dir)); err != nil {
		return err
	}
	if err := os.Mkdir(dir, 0o700); err != nil {
		return err
	}
	return syncDir(filepath.Dir(dir))
}

func remove(path string) error {
	if !exists(path) {
		return nil
	}
	return errors.Join(os.RemoveAll(path), syncDir(filepath.Dir(path)))
}

func writeJSON(path string, v any) error {
	content, err := json.Marshal(v)
	if err != nil {
		return err
	}
	if err := makeDir(filepath.Dir(path)); err != nil {
		return err
	}
	return engine.ReplacePrivateFile(path, content)
}

func readJSON(path string, v any) error {
	content, err := os.ReadFile(path)
	if err := cmp.Or(err, json.Unmarshal(content, v)); err != nil {
		return fmt.Errorf("cannot read %s: %w", path, err)
	}
	return nil
}

func randomID() uint64 { return 1 + rand.Uint64N(math.MaxInt64) }

// pause waits for pollInterval.
func pause(ctx context.Context, c clock.Clock) error { return clock.Sleep(ctx, c, pollInterval) }

// reminderInterval is how often a member repeats in its log what it waits for.
const reminderInterval = 10 * time.Second

// A reminder publishes what a member waits for.
type reminder struct {
	cfg    Config
	reason string
	logged time.Time
}

// isDue publishes the reason, and reports whether the caller should log it.
func (r *reminder) isDue(reason string) bool {
	r.cfg.OnStatus(reason)
	if age := r.cfg.Member.Clock.Since(r.logged); reason == r.reason && age < reminderInterval {
		return false
	}
	r.reason = reason
	r.logged = r.cfg.Member.Clock.Now()
	return true
}
