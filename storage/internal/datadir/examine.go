package datadir

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/raftlog"
	"github.com/pebbledash/pebbledash/storage/route"
)

// cacheBytes is the block cache of a database that is examined.
const cacheBytes = 4 << 20

// An Exam is the result of reading a store's databases.
type Exam struct {
	// Damage is nil if a member can start from the files.
	Damage *Verdict
	// FalseAlarm is the suspicion that [Dir.ExamineAll] has disproved.
	FalseAlarm *Verdict
	// Mend is set if a new raft log, made from what is left, would remove the damage.
	Mend *raftlog.Mend
	// Ends describes the raft logs, or those of Mend. It is nil after other damage.
	Ends group.Ends
	// HasLog is set if core's raft log was ever written.
	HasLog bool
	// HasTakenPart is set if that log holds more than a new member's: a later entry, or a later term.
	HasTakenPart bool
	// Log is the raft log, open for reading, or nil. The caller must close it.
	Log *raftlog.Files
	// applied holds the last entry that each group's state has.
	applied map[mvcc.GroupID]raftlog.Position
}

// RuleOutMend makes the damage final.
func (e *Exam) RuleOutMend() {
	if e.Damage != nil {
		e.Mend = nil
		e.Ends = nil
	}
}

// Examine checks that a member can start from the directory, and changes nothing. It must precede the opening of a
// database for writing, because Pebble then deletes every file that a damaged manifest does not list.
//
// It reads the whole raft log, but little of the state. It returns an error if it cannot tell.
func (d *Dir) Examine(log raftlog.Config) (*Exam, error) {
	e := &Exam{}
	err := error(nil)
	if d.version, err = d.inspect(); err == nil && d.version == nil {
		err = engine.Damaged(d.dir, errors.New("it holds no member"))
	}
	if err == nil {
		guard := engine.NewGuard()
		err = engine.Damaged(d.dir, guard.Do(func() error { return d.examine(e, log, guard) }))
	}
	return d.conclude(e, err)
}

func (d *Dir) conclude(e *Exam, err error) (*Exam, error) {
	if err != nil && e.Log != nil {
		_, e.Log = e.Log.Close(), nil // Nothing was written.
	}
	if damage := AsDamage(err, d.dir); damage != nil {
		e.Damage = &damage.Verdict
		e.Ends = nil
		err = nil
	}
	return e, err
}

func (d *Dir) examine(e *Exam, config raftlog.Config, guard *engine.Guard) (err error) {
	_, inFiles, err := d.LogFiles()
	_, _, originErr := d.ReadOrigin()
	routes, routesErr := route.Decode(d.version.identity.Routes)
	if err := cmp.Or(err, originErr, routesErr, d.checkLogOwner(false)); err != nil {
		return err
	}
	state, err := d.readState(guard)
	if err != nil {
		return engine.Damaged(d.StateDir(), err)
	}
	defer func() { err = errors.Join(err, state.Close()) }()
	stores := map[mvcc.GroupID]*mvcc.Store{}
	applied := map[mvcc.GroupID]raftlog.Position{}
	for _, g := range routes.Groups() {
		if stores[g.ID], err = mvcc.Open(state, g.ID); err != nil {
			return err
		}
		// Only the log can complete an entry of which the state has a part.
		if isPartial, err := stores[g.ID].IsPartlyApplied(); err == nil && !isPartial {
			applied[g.ID] = raftlog.Position{Index: stores[g.ID].Applied().Index, Term: stores[g.ID].Applied().Term}
		}
	}
	if inFiles {
		config.ReadOnly = true
		if len(applied) == len(stores) {
			e.applied = applied
		}
		if e.Log, err = raftlog.Open(config); err != nil {
			return err
		}
		return d.checkFit(e, routes, stores, e.Log)
	}
	if !d.Exists(d.Path(startedName)) {
		if has, err := engine.HasDataFiles(d.fs, d.LogDir()); !has {
			// The log's database may be half created, and has no table to lose.
			e.HasLog = stores[mvcc.CoreGroup].Applied().Index > 0
			e.HasTakenPart = e.HasLog
			return err
		}
	}
	db, err := engine.OpenReadOnly(engine.ReadConfig{Dir: d.LogDir(), FS: d.fs, HasWAL: true, CacheBytes: cacheBytes, Fatal: guard.Fatal})
	if err != nil {
		return err
	}
	return errors.Join(d.checkFit(e, routes, stores, group.NewRowLogs(db)), db.Close())
}

// checkFit checks that each group's log continues its state.
func (d *Dir) checkFit(e *Exam, routes *route.Table, stores map[mvcc.GroupID]*mvcc.Store, logs group.Logs) error {
	e.Ends = group.Ends{}
	for _, g := range routes.Groups() {
		log, err := group.OpenLog(logs, g.ID)
		if err == nil && g.ID == mvcc.CoreGroup {
			e.HasLog = log.Bootstrapped()
			e.HasTakenPart = !log.IsUnused()
			err = d.CheckNotLost(stores[g.ID].Applied(), e.HasLog)
		}
		if err != nil {
			return err
		}
		if err := log.CheckState(stores[g.ID]); err != nil {
			return fmt.Errorf("group %s: %w", g.Name, err)
		}
		e.Ends[g.ID] = log.End()
	}
	return nil
}

// readState opens the state for reading. A state that was never flushed may be half created, so an empty database
// stands in for it.
func (d *Dir) readState(guard *engine.Guard) (*engine.DB, error) {
	switch has, err := engine.HasDataFiles(d.fs, d.StateDir()); {
	case err != nil:
		return nil, err
	case has:
		return engine.OpenReadOnly(engine.ReadConfig{Dir: d.StateDir(), FS: d.fs, CacheBytes: cacheBytes, Fatal: guard.Fatal})
	}
	return engine.Open(engine.Config{Dir: StateName, FS: engine.NewMem(), Logger: slog.New(slog.DiscardHandler), Fatal: guard.Fatal})
}

// ExamineAll is like Examine, but reads every byte that the member needs, until it finds damage. It leaves no file open.
func (d *Dir) ExamineAll(ctx context.Context, suspicion *Verdict) (*Exam, error) {
	// A page may be wrong only in memory. The member would read it again after a check of the disk has passed.
	for _, sub := range []string{"", StateName, LogFilesName, logName} {
		engine.DropCache(d.fs, d.Path(sub))
	}
	e, err := d.Examine(d.LogConfig())
	if err != nil || e.Damage != nil {
		d.planMend(e)
		return e, err
	}
	pace := func(int) error { return ctx.Err() }
	if e.Log == nil {
		err = engine.CheckFiles(d.fs, d.LogDir(), "", pace)
	} else {
		err = e.Log.Check(pace)
		_, e.Log = e.Log.Close(), nil // Nothing was written.
	}
	if err == nil {
		err = d.CheckState(ctx, suspicion.File)
	}
	if err == nil {
		e.FalseAlarm = suspicion
	}
	return d.conclude(e, err)
}

func (d *Dir) planMend(e *Exam) {
	if e.applied == nil || d.checkLogOwner(true) != nil {
		return
	}
	if plan, err := raftlog.PlanMend(d.LogConfig(), e.applied); err == nil {
		e.Mend = plan
		e.Ends = group.Ends{}
		for g, applied := range e.applied {
			e.Ends[g] = group.End{Last: plan.Last(g), Committed: applied, Term: plan.Last(g).Term}
		}
	}
}

// CheckState reads the whole state from the disk. It begins with the suspected file, if any.
func (d *Dir) CheckState(ctx context.Context, suspect string) error {
	return engine.CheckFiles(d.fs, d.StateDir(), suspect, func(int) error { return ctx.Err() })
}

// CheckIdentity reads the files VERSION and ORIGIN from the disk.
func (d *Dir) CheckIdentity() error {
	engine.DropCache(d.fs, d.dir)
	_, err := d.readVersion()
	_, _, originErr := d.ReadOrigin()
	return cmp.Or(err, originErr)
}
