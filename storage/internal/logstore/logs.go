package logstore

import (
	"fmt"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/internal/datadir"
	"github.com/pebbledash/pebbledash/storage/internal/node"
	"github.com/pebbledash/pebbledash/storage/raftlog"
	"github.com/pebbledash/pebbledash/storage/route"
)

// Config configures [Logs].
type Config struct {
	Routes *route.Table
	// HoldFormat is that of member.Config.
	HoldFormat bool
	// HasOwnDevice is set if the logs are on another device than the data directory.
	HasOwnDevice bool
	// SyncSeconds receives the duration of each sync.
	SyncSeconds prometheus.Observer
}

// Logs holds the raft logs of all groups.
type Logs struct {
	env *node.Env
	dir *datadir.Dir
	cfg Config

	// files is nil until Resume if the logs have the old format.
	files *raftlog.Files
	// writer is nil until Resume.
	writer *group.LogWriter
	stalls engine.Stalls
	// warnedSlow is set after a warning about a slow write. It prevents further warnings about that write.
	warnedSlow bool
}

// New takes over the log files that [datadir.Dir.Examine] has opened for reading. examined is nil if the logs have the
// old format. The caller must close the result.
func New(env *node.Env, dir *datadir.Dir, examined *raftlog.Files, cfg Config) *Logs {
	return &Logs{env: env, dir: dir, cfg: cfg, files: examined}
}

// Files returns the logs. REQUIRES: Resume has succeeded.
func (ls *Logs) Files() *raftlog.Files { return ls.files }

// Mark returns how far the logs are synced. Before Resume it is zero for logs of the old format.
func (ls *Logs) Mark() raftlog.Mark {
	if ls.files == nil {
		return raftlog.Mark{}
	}
	return ls.files.Mark()
}

// Writer returns the writer that all groups share.
func (ls *Logs) Writer() *group.LogWriter { return ls.writer }

// Metrics reports the size of the log files as if they were Pebble's WAL.
func (ls *Logs) Metrics() *engine.Metrics {
	m := &engine.Metrics{}
	m.WAL.PhysicalSize = uint64(ls.files.Size())
	m.WAL.BytesWritten = uint64(ls.files.Written())
	return m
}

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
	if ls.files == nil {
		return nil
	}
	return ls.files.Close()
}

// Resume opens the raft logs for writing. It first converts logs of the old format, a Pebble database, to files.
func (ls *Logs) Resume() error {
	if ls.files == nil {
		if err := ls.convert(); err != nil {
			return fmt.Errorf("member: cannot move the raft logs from the database in %s to files: %w", ls.dir.LogDir(), err)
		}
		if err := ls.removeLogRows(); err != nil {
			return err
		}
	} else if err := ls.resumeFiles(); err != nil {
		return err
	}
	ls.files.SetDisk(ls.env.LogDisk)
	if ls.cfg.HasOwnDevice {
		ls.files.StoreMarkInBackground()
	}
	ls.writer = group.NewLogWriter(ls.files, ls.env.LogDisk, ls.env.Clock, ls.cfg.SyncSeconds)
	return nil
}

func (ls *Logs) resumeFiles() error {
	// An interrupted conversion may have left the old database.
	if err := ls.removeLogRows(); err != nil {
		return err
	}
	if err := ls.dir.RecordLogDir(); err != nil {
		return err
	}
	return ls.files.Resume()
}

// slowLogWriteThreshold is the duration at which a write to the raft log is reported as slow.
const slowLogWriteThreshold = 5 * time.Second

// ReportSlow warns once about a slow write to the raft log.
func (ls *Logs) ReportSlow(took time.Duration) {
	if slow := took >= slowLogWriteThreshold; slow != ls.warnedSlow {
		ls.warnedSlow = slow
		if slow {
			ls.stalls.SlowDisk()
			ls.env.Logger.Warn("disk is slow", "path", ls.dir.Path(datadir.LogFilesName), "operation", "write", "took", took)
		}
	}
}
