package member

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/raftlog"
	"github.com/pebbledash/pebbledash/storage/route"
)

// examine checks that a member can start from the directory, and changes nothing. It must precede the opening of a
// database for writing, because Pebble then deletes every file that a damaged manifest does not list.
//
// It reads the whole raft log, but little of the state. If the logs are in files, it returns them, open for reading.
func (d *DataDir) examine(logConfig raftlog.Config) (files *raftlog.Files, err error) {
	guard := engine.NewGuard()
	err = guard.Do(func() error {
		_, inFiles, err := d.LogFiles()
		if err := cmp.Or(err, d.checkLogOwner()); err != nil {
			return err
		}
		if inFiles {
			logConfig.ReadOnly = true
			if files, err = raftlog.Open(logConfig); err != nil {
				return err
			}
			return d.examineState(files, guard)
		}
		if !d.exists(d.path(startedName)) {
			if has, err := engine.HasDataFiles(d.fs, d.LogDir()); !has {
				return err // The log's database may be half created, and has no table to lose.
			}
		}
		db, err := engine.OpenReadOnly(engine.ReadConfig{Dir: d.LogDir(), FS: d.fs, HasWAL: true, CacheBytes: copyCacheBytes, Fatal: guard.Fatal})
		if err != nil {
			return err
		}
		return errors.Join(d.examineState(group.NewRowLogs(db), guard), db.Close())
	})
	if err != nil && files != nil {
		err, files = errors.Join(err, files.Close()), nil
	}
	return files, engine.Damaged(d.dir, err)
}

// examineState checks that the state opens, and that each group's log continues it.
func (d *DataDir) examineState(logs group.Logs, guard *engine.Guard) (err error) {
	routes, err := route.Decode(d.version.identity.Routes)
	if err != nil {
		return err
	}
	state, err := d.readState(guard)
	if err != nil {
		return engine.Damaged(d.StateDir(), err)
	}
	defer func() { err = errors.Join(err, state.Close()) }()
	for _, g := range routes.Groups() {
		store, err := mvcc.Open(state, g.ID)
		if err != nil {
			return err
		}
		log, err := group.OpenLog(logs, g.ID)
		if err == nil && g.ID == mvcc.CoreGroup {
			err = d.CheckNotLost(store.Applied(), log.Bootstrapped())
		}
		if err != nil {
			return err
		}
		if err := log.CheckState(store); err != nil {
			return fmt.Errorf("group %s: %w", g.Name, err)
		}
	}
	return nil
}

// readState opens the state for reading. A state that was never flushed may be half created, so an empty database
// stands in for it.
func (d *DataDir) readState(guard *engine.Guard) (*engine.DB, error) {
	switch has, err := engine.HasDataFiles(d.fs, d.StateDir()); {
	case err != nil:
		return nil, err
	case has:
		return engine.OpenReadOnly(engine.ReadConfig{Dir: d.StateDir(), FS: d.fs, CacheBytes: copyCacheBytes, Fatal: guard.Fatal})
	}
	return engine.Open(engine.Config{Dir: stateName, FS: engine.NewMem(), Logger: slog.New(slog.DiscardHandler), Fatal: guard.Fatal})
}

// examineAll is like examine, but reads every byte that the member needs. It begins with the suspected file, if any.
func (d *DataDir) examineAll(suspect string, pace engine.Pace) (err error) {
	// A page may be wrong only in memory. The member would read it again after a check of the disk has passed.
	for _, sub := range []string{"", stateName, logFilesName, logName} {
		engine.DropCache(d.fs, d.path(sub))
	}
	if d.version, err = d.inspect(); err != nil {
		return err
	}
	if d.version == nil {
		return engine.Damaged(d.dir, errors.New("it holds no member"))
	}
	files, err := d.examine(d.LogConfig())
	if files != nil {
		err = errors.Join(files.Check(pace), files.Close())
	} else if err == nil {
		err = engine.CheckFiles(d.fs, d.LogDir(), suspect, pace)
	}
	if err != nil {
		return err
	}
	return engine.CheckFiles(d.fs, d.StateDir(), suspect, pace)
}
