package logstore

import (
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/internal/datadir"
	"github.com/pebbledash/pebbledash/storage/internal/node"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/raftlog"
	"github.com/pebbledash/pebbledash/storage/route"
)

const (
	// logCacheBytes sizes the block cache of the Pebble database that holds raft logs in the old format. The cache is
	// small, because the logs are rarely read.
	logCacheBytes = 8 << 20
	// logMemTableFactor sizes the memtable of the old raft log format, as a multiple of MemTableBytes. Log
	// entries can be deleted only after the state has been flushed. If the log's memtable is larger than the state's,
	// most entries are still in memory when they are deleted, so Pebble never writes them to an sstable.
	logMemTableFactor = 2
)

// Logs holds the raft logs of all groups.
type Logs struct {
	*node.Env
	Routes *route.Table
	// Dir is set before the first use.
	Dir *datadir.Dir
	// MemTableBytes is the size of the state's memtable.
	MemTableBytes uint64

	Store  Store
	Writer *group.LogWriter
	Stalls engine.Stalls
	// warnedSlow is set after a warning about a slow write. It prevents further warnings about that write.
	warnedSlow bool
}

// Store stores the raft logs.
type Store interface {
	group.Logs
	Metrics() *engine.Metrics
	Close() error
}

// Files is a Store that keeps the raft logs in plain files.
type Files struct{ *raftlog.Files }

// Metrics reports the size of the log files as if they were Pebble's WAL.
func (f Files) Metrics() *engine.Metrics {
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

// Open opens the raft logs for writing. If they are in the old format, a Pebble database, it tries to convert them to
// log files.
//
// REQUIRES: ls.Store holds the result of [datadir.Dir.Examine].
func (ls *Logs) Open() error {
	if files, ok := ls.Store.(Files); ok {
		// Remove the old log database. It may be left over from moving the logs to files.
		if err := ls.removeLogRows(); err != nil {
			return err
		}
		if err := ls.Dir.RecordLogDir(); err != nil {
			return err
		}
		return files.Resume()
	}
	rows, err := ls.openLogRows()
	if err != nil {
		return err
	}
	// If the format level is below LogFileFormats, leave the logs in the database. An older binary must still be
	// able to open this directory.
	if ls.Dir.Formats() < group.LogFileFormats {
		ls.Store = rows
		return nil
	}
	err = ls.moveLogs(rows)
	if errors.Is(err, errNoSpaceForLogs) || errors.Is(err, errMountPoint) {
		ls.Logger.Warn("cannot move the raft logs from the database to files; the next start tries again", "dir", ls.Dir.LogDir(), "error", err)
		ls.Store = rows
		return nil
	}
	if err := errors.Join(err, rows.Close()); err != nil {
		return fmt.Errorf("member: cannot move the raft logs from the database to files: %w", err)
	}
	files, err := raftlog.Open(ls.logConfig())
	if err != nil {
		return err
	}
	ls.Store = Files{files}
	return ls.removeLogRows()
}

// removeLogRows removes the old log database. It deletes only the files in log/ that are named like Pebble's.
func (ls *Logs) removeLogRows() error {
	names, err := ls.Dir.ListLogDatabase()
	if len(names) == 0 {
		return err
	}
	if ls.Dir.FS().Remove(ls.Dir.LogDir()) == nil {
		return nil // The directory was a symbolic link. Leave the link's target alone.
	}
	// Sort the names, so that numbered files such as 000123.log are removed first. Otherwise an interrupted removal
	// could leave only .log files, which ListLogDatabase ignores, so they would stay forever.
	slices.Sort(names)
	for _, name := range names {
		err = errors.Join(err, ls.Dir.FS().Remove(ls.Dir.FS().PathJoin(ls.Dir.LogDir(), name)))
	}
	_ = ls.Dir.FS().Remove(ls.Dir.LogDir()) // This fails for a mount point, or if other files remain.
	return err
}

func (ls *Logs) logConfig() raftlog.Config {
	cfg := ls.Dir.LogConfig()
	cfg.Born, cfg.Fatal = ls.Clock.Now().UnixNano(), ls.Fail
	return cfg
}

func (ls *Logs) openLogRows() (logRows, error) {
	db, err := engine.Open(engine.Config{
		Dir: ls.Dir.LogDir(), FS: ls.Dir.FS(), EnableWAL: true,
		CacheBytes: logCacheBytes, MemTableBytes: logMemTableFactor * ls.MemTableBytes,
		Logger: ls.Logger, Fatal: ls.Fail, Stalls: &ls.Stalls, Clock: ls.Clock,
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
func (ls *Logs) moveLogs(from group.Logs) error {
	began := ls.Clock.Now()
	temp := ls.Dir.Path(datadir.TempLogFilesName)
	if err := ls.Dir.FS().RemoveAll(temp); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := ls.Dir.FS().Remove(ls.Dir.Path(datadir.LogFilesName)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("%w: %w", errMountPoint, err)
	}
	// Remove the temporary directory after a failure, because the next start may need the disk space.
	moved := false
	defer func() { // Use defer, because a log write calls runtime.Goexit if the disk fails.
		if !moved {
			_ = ls.Dir.FS().RemoveAll(temp)
		}
	}()
	if err := ls.Dir.FS().MkdirAll(temp, datadir.DirMode); err != nil {
		return err
	}
	to, err := raftlog.Open(raftlog.Config{Dir: temp, FS: ls.Dir.FS(), Fatal: ls.Fail})
	if err != nil {
		return err
	}
	for _, g := range ls.Routes.Groups() {
		if err = ls.moveLog(from, to, g.ID); err != nil {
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
	if err := ls.Dir.FS().Rename(temp, ls.Dir.Path(datadir.LogFilesName)); err != nil {
		return err
	}
	moved = true
	if err := engine.SyncDir(ls.Dir.FS(), ls.DirPath); err != nil {
		return err
	}
	ls.Logger.Info("moved the raft logs from the database to files", "took", ls.Clock.Since(began))
	return nil
}

func (ls *Logs) moveLog(from group.Logs, to *raftlog.Files, g mvcc.GroupID) error {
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
		left, _, known, err := engine.SpaceLeft(ls.Dir.FS(), ls.DirPath)
		if err == nil && known && left < uint64(datadir.MinFreeBytes+bytes) {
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

// slowLogWriteThreshold is the duration at which a write to the raft log is reported as slow.
const slowLogWriteThreshold = 5 * time.Second

// ReportSlow warns once about a slow write to the raft log files. Pebble reports its own slow writes.
func (ls *Logs) ReportSlow(took time.Duration) {
	_, isFiles := ls.Store.(Files)
	if slow := isFiles && took >= slowLogWriteThreshold; slow != ls.warnedSlow {
		ls.warnedSlow = slow
		if slow {
			ls.Stalls.SlowDisk()
			ls.Logger.Warn("disk is slow", "path", ls.Dir.Path(datadir.LogFilesName), "operation", "write", "took", took)
		}
	}
}
