package engine

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"github.com/pebbledash/pebbledash/pkg/clock"
)

const (
	// deletionPollInterval is how often AwaitDeletions looks at the files.
	deletionPollInterval = 20 * time.Millisecond
	// pollsPerFlush lets it flush at most once a second.
	pollsPerFlush = 50
)

// failedDeletions holds the paths of the obsolete files that Pebble could not delete. Pebble tries again only at its next start.
type failedDeletions struct{ paths sync.Map }

func watchDeletions(cfg *Config, events *pebble.EventListener) *failedDeletions {
	f := new(failedDeletions)
	note := func(file string, err error) {
		if err != nil {
			f.paths.Store(file, nil)
			cfg.Logger.Warn("cannot delete an obsolete file; check the disk", "path", file, "error", err.Error())
		}
	}
	events.TableDeleted = func(info pebble.TableDeleteInfo) { note(info.Path, info.Err) }
	events.BlobFileDeleted = func(info pebble.BlobFileDeleteInfo) { note(info.Path, info.Err) }
	return f
}

func (f *failedDeletions) retry(fs FS) error {
	for file := range f.paths.Range {
		if err := fs.Remove(file.(string)); err != nil && !errors.Is(err, os.ErrNotExist) {
			return fmt.Errorf("engine: cannot delete an obsolete file: %w", err)
		}
		f.paths.Delete(file)
	}
	return nil
}

// AwaitDeletions waits until the files that are obsolete now are durably deleted. An open iterator delays this.
//
// REQUIRES: the database is writable. If it has blob files, the call follows a [DB.Rewrite].
func (d *DB) AwaitDeletions(ctx context.Context) error {
	ticker := clock.Real{}.NewTicker(deletionPollInterval) // Pebble deletes files by the real time.
	defer ticker.Stop()
	names, err := d.fs.List(d.dir)
	if err != nil {
		return err
	}
	for polls := 1; ; polls++ {
		if names, err = d.stillObsolete(names); err != nil {
			return err
		}
		if err := d.failedDeletions.retry(d.fs); err != nil {
			return err
		}
		if len(names) == 0 {
			return SyncDir(d.fs, d.dir)
		}
		if polls%pollsPerFlush == 0 {
			if err := d.startDeletions(); err != nil {
				return err
			}
		}
		select {
		case <-ticker.C():
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// startDeletions makes Pebble delete the files that a file iterator has released. It does so only after a flush or an LSM
// compaction, which an idle database never has (pebblefaults.TestClosedViewLeavesObsoleteFiles).
func (d *DB) startDeletions() (err error) {
	if m := d.Metrics(); m.Table.ObsoleteCount > 0 || m.BlobFiles.ObsoleteCount > 0 {
		_, err = d.AsyncFlush()
	}
	return err
}

// stillObsolete keeps the names of the data files that exist, and may be obsolete.
func (d *DB) stillObsolete(names []string) ([]string, error) {
	live, err := d.liveFiles()
	if err != nil {
		return nil, err
	}
	// If Pebble has replaced a blob file by a smaller one, the ID in use is not the file's number. Then only the
	// counter tells that the file is not obsolete. It leaves out the files that iterators hold, along with old tables.
	hasOldBlobs := slices.ContainsFunc(names, func(name string) bool { return path.Ext(name) == tableSuffix }) ||
		d.Metrics().BlobFiles.ObsoleteCount > 0
	return slices.DeleteFunc(names, func(name string) bool {
		ext := path.Ext(name)
		number, err := strconv.ParseUint(strings.TrimSuffix(name, ext), 10, 64)
		if err != nil || live[number] || (ext != tableSuffix && (ext != blobSuffix || !hasOldBlobs)) {
			return true
		}
		_, err = d.fs.Stat(d.fs.PathJoin(d.dir, name))
		return errors.Is(err, os.ErrNotExist)
	}), nil
}
