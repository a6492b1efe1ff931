package inspect

import (
	"errors"
	"fmt"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/internal/datadir"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/raftlog"
)

// openLogs opens the logs, and returns an error if a file is damaged.
func (d *Dir) openLogs(fs engine.FS) error {
	if err := d.checkOwnLog(); err != nil {
		return err
	}
	_, exists, err := d.dir.LogFiles()
	if err != nil {
		return err
	}
	if exists {
		cfg := d.dir.LogConfig()
		cfg.ReadOnly = true
		d.logFiles, err = raftlog.Open(cfg)
	} else {
		d.logDB, err = d.open(engine.ReadConfig{Dir: d.dir.LogDir(), FS: fs, HasWAL: true})
	}
	return err
}

// checkOwnLog returns an error if the log is another store's, or is looked for in the wrong place. That is no damage.
func (d *Dir) checkOwnLog() error {
	if err := d.dir.CheckOwnLog(); err != nil && !errors.Is(err, datadir.ErrUnknownLog) {
		return fmt.Errorf("%w: set --wal-dir to this directory's own log; if that is lost, set it to an empty directory", err)
	}
	return nil
}

// openLog returns the log of one group.
func (d *Dir) openLog(g mvcc.GroupID) (*group.Log, error) {
	switch {
	case d.logFiles != nil:
		return group.OpenLog(d.logFiles, g)
	case d.logDB != nil:
		return group.OpenLog(group.NewRowLogs(d.logDB), g)
	}
	return nil, d.logsErr
}
