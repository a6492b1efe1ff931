package inspect

import (
	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/raftlog"
)

// logs gives access to the raft logs, whether they are stored in files or in a database.
type logs interface {
	group.Logs
	Close() error
	// check reads all logs, and returns an error if they are damaged.
	check() error
	// reportUnknownGroups calls report for each group that has log data but is not in known.
	reportUnknownGroups(known map[mvcc.GroupID]bool, report func(Damage)) error
}

// openLogs opens the logs, and returns an error if a file is damaged.
func (d *Dir) openLogs(fs engine.FS) (logs, error) {
	dir, there, err := d.dir.LogFiles()
	if err != nil {
		return nil, err
	}
	if there {
		files, err := raftlog.Open(raftlog.Config{Dir: dir, FS: engine.ReadOnlyFS(fs), ReadOnly: true})
		if err != nil {
			return nil, err
		}
		return logFiles{files}, nil
	}
	db, err := d.open(fs, d.dir.LogDir())
	if err != nil {
		return nil, err
	}
	return logRows{group.NewRowLogs(db), db}, nil
}

type logFiles struct{ *raftlog.Files }

func (f logFiles) check() error { return nil } // raftlog.Open has checked the files.

func (f logFiles) reportUnknownGroups(known map[mvcc.GroupID]bool, report func(Damage)) error {
	for _, g := range f.Groups() {
		if !known[g] {
			report(unknownGroup("the raft logs have entries", g))
		}
	}
	return nil
}

type logRows struct {
	group.RowLogs
	db *engine.DB
}

func (r logRows) Close() error { return r.db.Close() }

func (r logRows) check() error { return engine.CheckLevels(r.db) }

func (r logRows) reportUnknownGroups(known map[mvcc.GroupID]bool, report func(Damage)) error {
	return reportUnknownRows(r.db, "the logs have", known, report)
}
