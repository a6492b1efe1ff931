package logstore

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

// moveBatchBytes is roughly the size of one batch of entries that moveLogs copies. The old database's cache and memtable
// have this size too.
const moveBatchBytes = 4 << 20

var errNoSpaceForLogs = errors.New("the disk has too little room for a copy of them: free some space")

// convert copies the raft logs from the old database to files, and opens these.
func (ls *Logs) convert() error {
	if ls.cfg.HoldFormat && ls.dir.Formats() < group.LogFileFormats {
		return fmt.Errorf("--hold-format keeps format %d, on which this release cannot run: save a snapshot, and start without the flag",
			ls.dir.Formats())
	}
	db, err := engine.Open(engine.Config{
		Dir: ls.dir.LogDir(), FS: ls.dir.FS(), EnableWAL: true, CacheBytes: moveBatchBytes, MemTableBytes: moveBatchBytes,
		Logger: ls.env.Logger, Fatal: ls.env.Fail, Clock: ls.env.Clock,
	})
	if err != nil {
		return err
	}
	if err := errors.Join(ls.moveLogs(group.NewRowLogs(db)), db.Close()); err != nil {
		return err
	}
	cfg := ls.dir.LogConfig()
	cfg.Born = ls.env.Clock.Now().UnixNano()
	cfg.Fatal = ls.env.Fail
	ls.files, err = raftlog.Open(cfg)
	return err
}

// moveLogs copies the raft logs from Pebble to plain files. It writes to a temporary directory, which it renames into
// place at the end.
func (ls *Logs) moveLogs(from group.Logs) error {
	began := ls.env.Clock.Now()
	temp := ls.dir.Path(datadir.TempLogFilesName)
	if err := ls.dir.FS().RemoveAll(temp); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := ls.dir.FS().Remove(ls.dir.Path(datadir.LogFilesName)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("%w: if that is a mount point, unmount it for this start, and then move the new files onto the volume; "+
			"otherwise move it away", err)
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
	// Raise the level first: below it, a start would ignore the files, and the first release would run on the old logs.
	if err := ls.dir.RaiseFormats(group.LogFileFormats); err != nil {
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
