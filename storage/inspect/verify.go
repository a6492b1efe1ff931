package inspect

import (
	"bytes"
	"context"
	"errors"
	"fmt"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/history"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/route"
)

// Damage is an inconsistency in a data directory.
type Damage struct {
	// Group names the damaged group. It is empty if the damage is not specific to a group.
	Group string
	// Description says what is damaged. It is part of the error message.
	Description string
}

// Error describes the damage and the remedy.
func (d *Damage) Error() string {
	return fmt.Sprintf("the data directory is damaged: %s: %s", d.Description, advice)
}

// VerifyResult is the result of Verify for one group.
type VerifyResult struct {
	Group
	Rows mvcc.Rows
	// Damaged is the number of problems reported for the group.
	Damaged int
	// PartlyApplied is set if the rows could not be checked. See mvcc.ErrPartlyApplied.
	PartlyApplied bool
}

// Verify checks all logs and the state. It passes each problem to the report callback, and each group's result to
// onGroup. It returns an error only if [member.DataDir.CheckReadable] fails, if the log is another store's or its path
// is wrong, or if ctx is done.
func (d *Dir) Verify(ctx context.Context, report func(Damage), onGroup func(VerifyResult)) error {
	if err := d.dir.CheckReadable(); err != nil {
		return err
	}
	if err := d.checkOwnLog(); err != nil {
		return err
	}
	for _, part := range []struct {
		name  string
		check func() error
	}{{"the logs", d.checkLogs}, {"the state", func() error { return d.checkState(ctx) }}} {
		if err := d.guard(part.check); err != nil {
			report(Damage{"", fmt.Sprintf("%s cannot be read: %v", part.name, err)})
		}
		if ctx.Err() != nil {
			return ctx.Err()
		}
	}
	for _, g := range d.routes.Groups() {
		v := VerifyResult{Group: Group{ID: g.ID, Name: g.Name}}
		reportf := func(format string, args ...any) {
			v.Damaged++
			report(Damage{g.Name, fmt.Sprintf(format, args...)})
		}
		err := d.guard(func() error { return d.verifyGroup(ctx, g, &v, reportf) })
		if ctx.Err() != nil {
			return ctx.Err()
		}
		if v.PartlyApplied = errors.Is(err, mvcc.ErrPartlyApplied); err != nil && !v.PartlyApplied {
			reportf("%v", err)
		}
		onGroup(v)
	}
	if err := d.guard(func() error { return d.reportUnknownGroups(report) }); err != nil {
		report(Damage{"", err.Error()})
	}
	return ctx.Err()
}

func (d *Dir) checkState(ctx context.Context) error {
	if err := engine.CheckFiles(d.fs, d.dir.StateDir(), "", func(int) error { return ctx.Err() }); err != nil {
		return err
	}
	return engine.CheckLevels(d.state)
}

func (d *Dir) checkLogs() error {
	if d.logDB != nil {
		return engine.CheckLevels(d.logDB)
	}
	return d.logsErr // raftlog.Open has checked the files.
}

// VerifyHistory is like Verify, but checks the history of compacted versions. found is false if the directory has no
// history.
func (d *Dir) VerifyHistory(ctx context.Context, report func(damage string)) (v history.VerifyResult, found bool, err error) {
	switch {
	case d.historyErr != nil:
		report(d.historyErr.Error())
		return v, true, nil
	case d.history == nil:
		return v, false, nil
	}
	if v, err = d.history.Verify(ctx, report); err != nil && ctx.Err() == nil {
		report(err.Error())
		err = nil
	}
	return v, true, err
}

func (d *Dir) verifyGroup(ctx context.Context, g route.Group, v *VerifyResult, reportf func(string, ...any)) error {
	// Continue despite infoErr, because the state may be readable when the log is damaged.
	info, infoErr := d.group(g)
	v.Group = info
	v.ID = g.ID
	v.Name = g.Name
	store, err := mvcc.Open(d.state, g.ID)
	if err != nil {
		return err
	}
	if infoErr != nil {
		reportf("%v", infoErr)
	} else if err := d.verifyLog(store, reportf); err != nil {
		return err
	} else if g.ID == mvcc.CoreGroup {
		if err := d.dir.CheckNotLost(store.Applied(), info.Bootstrapped); err != nil {
			reportf("%v", err)
		}
	}
	owns := func(key []byte) bool { return d.routes.Of(key) == g.ID }
	v.Rows, err = store.Verify(ctx, owns, func(damage string) { reportf("%s", damage) })
	return err
}

// verifyLog compares a group's log with its state.
func (d *Dir) verifyLog(store *mvcc.Store, reportf func(string, ...any)) error {
	log, err := d.openLog(store.Group())
	if err != nil {
		return err
	}
	if err := log.CheckState(store); err != nil {
		reportf("%v", err)
	}
	return nil
}

// reportUnknownGroups calls report for each group that has data in the directory but is not a group of the cluster.
func (d *Dir) reportUnknownGroups(report func(Damage)) error {
	known := map[mvcc.GroupID]bool{}
	for _, g := range d.routes.Groups() {
		known[g.ID] = true
	}
	if d.logFiles != nil {
		for _, g := range d.logFiles.Groups() {
			if !known[g] {
				report(unknownGroup("the raft logs have entries", g))
			}
		}
	} else if d.logDB != nil {
		if err := reportUnknownRows(d.logDB, "the logs have", known, report); err != nil {
			return err
		}
	}
	return reportUnknownRows(d.state, "the state database has", known, report)
}

// reportUnknownRows reports each group that has rows in db but is not in knownIDs. Each message begins with prefix.
func reportUnknownRows(db *engine.DB, prefix string, knownIDs map[mvcc.GroupID]bool, report func(Damage)) (err error) {
	it, err := db.NewIter(nil)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, it.Close()) }()
	for ok := it.First(); ok; {
		key := bytes.Clone(it.Key())
		if len(key) < 2 {
			report(Damage{"", fmt.Sprintf("%s a row with the invalid key %x", prefix, key)})
			ok = it.Next()
			continue
		}
		id := mvcc.GroupID(key[0])<<8 | mvcc.GroupID(key[1])
		if !knownIDs[id] {
			report(unknownGroup(prefix+" rows", id))
		}
		if id++; id == 0 {
			break
		}
		ok = it.SeekGE(engine.AppendPrefix([]byte{byte(id >> 8), byte(id)}))
	}
	return it.Error()
}

// advice tells the operator what to do about damage.
const advice = "if the other members are healthy, move this directory away and start the member, which then repairs " +
	"itself. Otherwise, restore a backup, or rescue the readable data (pebbledash salvage)"

// Advice returns the remedy for a damaged data directory.
func Advice() string { return advice }

func unknownGroup(subject string, g mvcc.GroupID) Damage {
	return Damage{"", fmt.Sprintf("%s of group %d, but the cluster has no such group", subject, g)}
}
