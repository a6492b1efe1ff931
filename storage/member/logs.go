package member

import (
	"errors"
	"fmt"
	"io/fs"
	"slices"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/internal/datadir"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/raftlog"
)

// logStore stores the raft logs.
type logStore interface {
	group.Logs
	Metrics() *engine.Metrics
	Close() error
}

// logFiles is a logStore that keeps the raft logs in plain files.
type logFiles struct{ *raftlog.Files }

// Metrics reports the size of the log files as if they were Pebble's WAL.
func (f logFiles) Metrics() *engine.Metrics {
	m := &engine.Metrics{}
	m.WAL.PhysicalSize, m.WAL.BytesWritten = uint64(f.Size()), uint64(f.Written())
	return m
}

// logRows stores the logs as rows of a database.
type logRows struct {
	group.RowLogs
	*engine.DB
}

// These errors explain why the raft logs cannot be moved from Pebble to log files.
var (
	errNoSpaceForLogs = errors.New("not enough disk space to copy the raft logs")
	errMountPoint     = errors.New("cannot replace the raft log directory, which might be a mount point")
)

// openLogs opens the raft logs for writing. If they are in the old format, a Pebble database, it tries to convert them to
// log files.
//
// REQUIRES: be.logs holds the result of [datadir.Dir.Examine].
func (be *backend) openLogs() error {
	if files, ok := be.logs.(logFiles); ok {
		// Remove the old log database. It may be left over from moving the logs to files.
		if err := errors.Join(be.removeLogRows(), be.dir.RecordLogDir()); err != nil {
			return err
		}
		return files.Resume()
	}
	rows, err := be.openLogRows()
	if err != nil {
		return err
	}
	// If the format level is below LogFileFormats, leave the logs in the database. An older binary must still be
	// able to open this directory.
	if be.dir.Formats() < group.LogFileFormats {
		be.logs = rows
		return nil
	}
	err = be.moveLogs(rows)
	if errors.Is(err, errNoSpaceForLogs) || errors.Is(err, errMountPoint) {
		be.cfg.Logger.Warn("cannot move the raft logs from the database to files; the next start tries again", "dir", be.dir.LogDir(), "error", err)
		be.logs = rows
		return nil
	}
	if err := errors.Join(err, rows.Close()); err != nil {
		return fmt.Errorf("member: cannot move the raft logs from the database to files: %w", err)
	}
	files, err := raftlog.Open(be.logConfig())
	if err != nil {
		return err
	}
	be.logs = logFiles{files}
	return be.removeLogRows()
}

// removeLogRows removes the old log database. It deletes only the files in log/ that are named like Pebble's.
func (be *backend) removeLogRows() error {
	names, err := be.dir.ListLogDatabase()
	if len(names) == 0 {
		return err
	}
	if be.cfg.FS.Remove(be.dir.LogDir()) == nil {
		return nil // The directory was a symbolic link. Leave the link's target alone.
	}
	// Sort the names, so that numbered files such as 000123.log are removed first. Otherwise an interrupted removal
	// could leave only .log files, which ListLogDatabase ignores, so they would stay forever.
	slices.Sort(names)
	for _, name := range names {
		err = errors.Join(err, be.cfg.FS.Remove(be.cfg.FS.PathJoin(be.dir.LogDir(), name)))
	}
	_ = be.cfg.FS.Remove(be.dir.LogDir()) // This fails for a mount point, or if other files remain.
	return err
}

func (be *backend) logConfig() raftlog.Config {
	cfg := be.dir.LogConfig()
	cfg.Born, cfg.Fatal = be.cfg.Clock.Now().UnixNano(), be.fail
	return cfg
}

func (be *backend) openLogRows() (logRows, error) {
	db, err := engine.Open(engine.Config{
		Dir: be.dir.LogDir(), FS: be.cfg.FS, EnableWAL: true,
		CacheBytes: logCacheBytes, MemTableBytes: logMemTableFactor * be.cfg.MemTableBytes,
		Logger: be.cfg.Logger, Fatal: be.fail, Stalls: &be.metrics.logStalls, Clock: be.cfg.Clock,
	})
	if err != nil {
		return logRows{}, err
	}
	return logRows{group.NewRowLogs(db), db}, nil
}

// moveBatchBytes is roughly the size of one batch of entries that moveLogs copies.
const moveBatchBytes = 4 << 20

// moveLogs copies the raft logs from Pebble to plain files. It writes to a temporary directory, which it renames into
// place at the end.
func (be *backend) moveLogs(from group.Logs) error {
	began := be.cfg.Clock.Now()
	temp := be.dir.Path(datadir.TempLogFilesName)
	if err := be.cfg.FS.RemoveAll(temp); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := be.cfg.FS.Remove(be.dir.Path(datadir.LogFilesName)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("%w: %w", errMountPoint, err)
	}
	// Remove the temporary directory after a failure, because the next start may need the disk space.
	moved := false
	defer func() { // Use defer, because a log write calls runtime.Goexit if the disk fails.
		if !moved {
			_ = be.cfg.FS.RemoveAll(temp)
		}
	}()
	if err := be.cfg.FS.MkdirAll(temp, datadir.DirMode); err != nil {
		return err
	}
	to, err := raftlog.Open(raftlog.Config{Dir: temp, FS: be.cfg.FS, Fatal: be.fail})
	if err != nil {
		return err
	}
	for _, g := range be.routes.Groups() {
		if err = be.moveLog(from, to, g.ID); err != nil {
			break
		}
	}
	if err == nil && to.Size() == 0 {
		// The logs are empty, but write one file anyway. At the next start, this file shows that the logs have moved
		// out of Pebble.
		err = to.Write(nil, true)
	}
	if err := errors.Join(err, to.Close()); err != nil {
		return err
	}
	if err := be.cfg.FS.Rename(temp, be.dir.Path(datadir.LogFilesName)); err != nil {
		return err
	}
	moved = true
	if err := engine.SyncDir(be.cfg.FS, be.cfg.Dir); err != nil {
		return err
	}
	be.cfg.Logger.Info("moved the raft logs from the database to files", "took", be.cfg.Clock.Since(began))
	return nil
}

func (be *backend) moveLog(from group.Logs, to *raftlog.Files, g mvcc.GroupID) error {
	last := uint64(0)
	stored, bootstrapped, err := from.Load(g, func(p raftlog.Position, _ int) error {
		last = p.Index
		return nil
	})
	if err != nil || !bootstrapped {
		return err
	}
	c := raftlog.Change{Group: g, Restart: &stored.Truncated, HardState: stored.HardState}
	bytes := 0
	for next := stored.Truncated.Index + 1; ; {
		left, _, known, err := engine.SpaceLeft(be.cfg.FS, be.cfg.Dir)
		if err == nil && known && left < uint64(minFreeBytes+bytes) {
			return errNoSpaceForLogs
		}
		if err := to.Write([]raftlog.Change{c}, true); err != nil || next > last {
			return err
		}
		c, bytes = raftlog.Change{Group: g}, 0
		err = from.Read(g, next, last+1, func(e *raftpb.Entry) bool {
			c.Entries = append(c.Entries, e)
			next++
			bytes += len(e.GetData())
			return bytes < moveBatchBytes
		})
		if err != nil {
			return err
		}
	}
}
