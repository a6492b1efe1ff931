package guard

import (
	"errors"
	"sync"
	"sync/atomic"

	"github.com/pebbledash/pebbledash/storage/internal/datadir"
	"github.com/pebbledash/pebbledash/storage/internal/node"
	"github.com/pebbledash/pebbledash/storage/raftlog"
)

// A RepairFile keeps the file REPAIR of a member that has left the bootstrap. It exists before the databases are opened,
// because opening them can find damage.
type RepairFile struct {
	env *node.Env
	dir *datadir.Dir

	// record is the content of the file.
	record atomic.Pointer[datadir.Record]
	// hasRecorded is set once this process has stored a verdict, which is final.
	hasRecorded atomic.Bool
	// writeMu serializes changes of the file. No other lock of this package is taken while it is held.
	writeMu sync.Mutex
}

// NewRepairFile returns the RepairFile of a directory whose file REPAIR holds record.
func NewRepairFile(env *node.Env, dir *datadir.Dir, record datadir.Record) *RepairFile {
	rf := &RepairFile{env: env, dir: dir}
	rf.record.Store(&record)
	return rf
}

// current returns the record, which the caller must not modify.
func (rf *RepairFile) current() *datadir.Record { return rf.record.Load() }

// update durably changes the record, unless that would overwrite this process's verdict with something else.
func (rf *RepairFile) update(isVerdict bool, change func(*datadir.Record)) error {
	rf.writeMu.Lock()
	defer rf.writeMu.Unlock()
	if rf.hasRecorded.Load() && !isVerdict {
		return nil
	}
	record := *rf.current()
	change(&record)
	if err := rf.dir.WriteRecord(record); err != nil {
		return err
	}
	rf.record.Store(&record)
	rf.hasRecorded.Store(isVerdict)
	return nil
}

func (rf *RepairFile) countIncident() error {
	now := rf.env.Clock.Now()
	return rf.update(false, func(r *datadir.Record) {
		recent := datadir.Recent(r.FalseAlarms, now)
		r.FalseAlarms = append(recent[:min(len(recent), datadir.MaxIncidents)], now)
	})
}

// RecordRepair stores the verdict if the member has failed because of damage. Call it as soon as the member stops.
func (rf *RepairFile) RecordRepair() {
	if damage, ok := errors.AsType[*datadir.DamageError](rf.env.Err()); ok {
		rf.storeVerdict(damage.Verdict)
	}
}

// Stamp ties the verdict about a rolled-back or emptied directory to its raft log. The verdict then ends if other files take
// the place of these. files is nil if the log has the old format.
//
// REQUIRES: nothing writes to the log any more.
func (rf *RepairFile) Stamp(files *raftlog.Files) {
	damage, ok := errors.AsType[*datadir.DamageError](rf.env.Err())
	if !ok || damage.Harm == datadir.Damaged || files.SyncMark() != nil {
		return
	}
	v := damage.Verdict
	v.Files = &datadir.Stamp{MemberID: rf.env.ID.MemberID, Mark: files.Mark()}
	rf.storeVerdict(v)
}

func (rf *RepairFile) storeVerdict(v datadir.Verdict) {
	err := rf.update(true, func(r *datadir.Record) {
		if r.Floor != nil && v.Harm == datadir.Damaged {
			v.Harm = datadir.RolledBack // A check of the files must not clear a member that has not caught up.
		}
		*r = r.WithVerdict(&v)
	})
	if err != nil {
		rf.env.Logger.Error("cannot record that the data directory is damaged; check the disk", "error", err)
	}
}

// HasRecorded reports whether the next start will find this process's verdict.
func (rf *RepairFile) HasRecorded() bool { return rf.hasRecorded.Load() }
