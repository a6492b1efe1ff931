package logstore

import (
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"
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

// Config configures [Logs].
type Config struct {
	Routes *route.Table
	// MemTableBytes is the size of the state's memtable.
	MemTableBytes uint64
	// SyncSeconds receives the duration of each sync.
	SyncSeconds prometheus.Observer
}

// Logs holds the raft logs of all groups.
type Logs struct {
	env *node.Env
	dir *datadir.Dir
	cfg Config

	// store is nil until Resume if the logs have the old format.
	store store
	// writer is nil until Resume.
	writer *group.LogWriter
	stalls engine.Stalls
	// warnedSlow is set after a warning about a slow write. It prevents further warnings about that write.
	warnedSlow bool
}

// New takes over the log files that [datadir.Dir.Examine] has opened for reading. examined is nil if the logs have the
// old format. The caller must close the result.
func New(env *node.Env, dir *datadir.Dir, examined *raftlog.Files, cfg Config) *Logs {
	ls := &Logs{env: env, dir: dir, cfg: cfg}
	if examined != nil {
		ls.store = logFiles{examined}
	}
	return ls
}

// Store returns the logs.
func (ls *Logs) Store() group.Logs { return ls.store }

// Files returns the logs' files, or nil if the logs have the old format.
func (ls *Logs) Files() *raftlog.Files {
	files, _ := ls.store.(logFiles)
	return files.Files
}

// Mark returns how far the logs are synced, or the zero value if they have the old format.
func (ls *Logs) Mark() raftlog.Mark {
	if files := ls.Files(); files != nil {
		return files.Mark()
	}
	return raftlog.Mark{}
}

// Writer returns the writer that all groups share.
func (ls *Logs) Writer() *group.LogWriter { return ls.writer }

// Metrics returns the statistics of the logs. It can block if the disk hangs.
func (ls *Logs) Metrics() *engine.Metrics { return ls.store.Metrics() }

// Stalls returns the counts of slow writes.
func (ls *Logs) Stalls() *engine.Stalls { return &ls.stalls }

// StopWriting waits for the last write. It works on a failed disk, where Close might hang.
func (ls *Logs) StopWriting() {
	if ls.writer != nil {
		ls.writer.Close()
	}
}

// Close closes the logs.
//
// REQUIRES: StopWriting was called.
func (ls *Logs) Close() error {
	if ls.store == nil {
		return nil
	}
	return ls.store.Close()
}

// store holds the raft logs in one of their two formats.
type store interface {
	group.Logs
	Metrics() *engine.Metrics
	Close() error
}

// logFiles stores the logs in plain files.
type logFiles struct{ *raftlog.Files }

// Metrics reports the size of the log files as if they were Pebble's WAL.
func (f logFiles) Metrics() *engine.Metrics {
	m := &engine.Metrics{}
	m.WAL.PhysicalSize = uint64(f.Size())
	m.WAL.BytesWritten = uint64(f.Written())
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

// Resume opens the raft logs for writing. If they are in the old format, a Pebble database, it tries to convert them to
// log files.
func (ls *Logs) Resume() error {
	if err := ls.openStore(); err != nil {
		return err
	}
	ls.writer = group.NewLogWriter(ls.store, ls.env.Clock, ls.cfg.SyncSeconds)
	return nil
}

func (ls *Logs) openStore() error {
	if files := ls.Files(); files != nil {
		// Remove the old log database. It may be left over from moving the logs to files.
		if err := ls.removeLogRows(); err != nil {
			return err
		}
		if err := ls.dir.RecordLogDir(); err != nil {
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
	if ls.dir.Formats() < group.LogFileFormats {
		ls.store = rows
		return nil
	}
	err = ls.moveLogs(rows)
	if errors.Is(err, errNoSpaceForLogs) || errors.Is(err, errMountPoint) {
		ls.env.Logger.Warn("cannot move the raft logs from the database to files; the next start tries again", "dir", ls.dir.LogDir(), "error", err)
		ls.store = rows
		return nil
	}
	if err := errors.Join(err, rows.Close()); err != nil {
		return fmt.Errorf("member: cannot move the raft logs from the database to files: %w", err)
	}
	files, err := raftlog.Open(ls.logConfig())
	if err != nil {
		return err
	}
	ls.store = logFiles{files}
	return ls.removeLogRows()
}

// removeLogRows removes the old log database. It deletes only the files in log/ that are named like Pebble's.
func (ls *Logs) removeLogRows() error {
	names, err := ls.dir.ListLogDatabase()
	if len(names) == 0 {
		return err
	}
	if ls.dir.FS().Remove(ls.dir.LogDir()) == nil {
		return nil // The directory was a symbolic link. Leave the link's target alone.
	}
	// Sort the names, so that numbered files such as 000123.log are removed first. Otherwise an interrupted removal
	// could leave only .log files, which ListLogDatabase ignores, so they would stay forever.
	slices.Sort(names)
	for _, name := range names {
		err = errors.Join(err, ls.dir.FS().Remove(ls.dir.FS().PathJoin(ls.dir.LogDir(), name)))
	}
	_ = ls.dir.FS().Remove(ls.dir.LogDir()) // This fails for a mount point, or if other files remain.
	return err
}

func (ls *Logs) logConfig() raftlog.Config {
	cfg := ls.dir.LogConfig()
	cfg.Born = ls.env.Clock.Now().UnixNano()
	cfg.Fatal = ls.env.Fail
	return cfg
}

func (ls *Logs) openLogRows() (logRows, error) {
	db, err := engine.Open(engine.Config{
		Dir: ls.dir.LogDir(), FS: ls.dir.FS(), EnableWAL: true,
		CacheBytes: logCacheBytes, MemTableBytes: logMemTableFactor * ls.cfg.MemTableBytes,
		Logger: ls.env.Logger, Fatal: ls.env.Fail, Stalls: &ls.stalls, Clock: ls.env.Clock,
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
	began := ls.env.Clock.Now()
	temp := ls.dir.Path(datadir.TempLogFilesName)
	if err := ls.dir.FS().RemoveAll(temp); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := ls.dir.FS().Remove(ls.dir.Path(datadir.LogFilesName)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("%w: %w", errMountPoint, err)
	}
	// Remove the temporary directory after a failure, because the next start may need the disk space.
	moved := false
	defer func() { // Use defer, because a log write calls runtime.Goexit if the disk fails.
		if !moved {
			_ = ls.dir.FS().RemoveAll(temp)
		}
	}()
	if err := ls.dir.FS().MkdirAll(temp, datadir.DirMode); err != nil {
		return err
	}
	to, err := raftlog.Open(raftlog.Config{Dir: temp, FS: ls.dir.FS(), Fatal: ls.env.Fail})
	if err != nil {
		return err
	}
	for _, g := range ls.cfg.Routes.Groups() {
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
	if err := ls.dir.FS().Rename(temp, ls.dir.Path(datadir.LogFilesName)); err != nil {
		return err
	}
	moved = true
	if err := engine.SyncDir(ls.dir.FS(), ls.env.DirPath); err != nil {
		return err
	}
	ls.env.Logger.Info("moved the raft logs from the database to files", "took", ls.env.Clock.Since(began))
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
		left, _, known, err := engine.SpaceLeft(ls.dir.FS(), ls.env.DirPath)
		if err == nil && known && left < uint64(datadir.MinFreeBytes+bytes) {
			return errNoSpaceForLogs
		}
		if err := to.Write([]raftlog.Change{c}, true); err != nil || next > last {
			return err
		}
		c = raftlog.Change{Group: g}
		bytes = 0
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
	_, isFiles := ls.store.(logFiles)
	if slow := isFiles && took >= slowLogWriteThreshold; slow != ls.warnedSlow {
		ls.warnedSlow = slow
		if slow {
			ls.stalls.SlowDisk()
			ls.env.Logger.Warn("disk is slow", "path", ls.dir.Path(datadir.LogFilesName), "operation", "write", "took", took)
		}
	}
}
