package guard

import (
	"errors"
	"sync"
	"sync/atomic"

	"github.com/pebbledash/pebbledash/storage/internal/datadir"
	"github.com/pebbledash/pebbledash/storage/internal/node"
	"github.com/pebbledash/pebbledash/storage/raftlog"
)

// A Ledger keeps the file REPAIR of a member that has left the bootstrap. It exists before the databases are opened,
// because opening them can find damage.
type Ledger struct {
	env *node.Env
	dir *datadir.Dir

	// record is the content of the file.
	record atomic.Pointer[datadir.Record]
	// isCondemned is set once this process has stored a verdict, which is final.
	isCondemned atomic.Bool
	// writeMu serializes changes of the file. No other lock of this package is taken while it is held.
	writeMu sync.Mutex
}

// NewLedger returns the Ledger of a directory whose file REPAIR holds record.
func NewLedger(env *node.Env, dir *datadir.Dir, record datadir.Record) *Ledger {
	l := &Ledger{env: env, dir: dir}
	l.record.Store(&record)
	return l
}

// current returns the record, which the caller must not modify.
func (l *Ledger) current() *datadir.Record { return l.record.Load() }

// update durably changes the record, unless that would overwrite this process's verdict with something else.
func (l *Ledger) update(isVerdict bool, change func(*datadir.Record)) error {
	l.writeMu.Lock()
	defer l.writeMu.Unlock()
	if l.isCondemned.Load() && !isVerdict {
		return nil
	}
	record := *l.current()
	change(&record)
	if err := l.dir.WriteRecord(record); err != nil {
		return err
	}
	l.record.Store(&record)
	l.isCondemned.Store(isVerdict)
	return nil
}

func (l *Ledger) countIncident() error {
	now := l.env.Clock.Now()
	return l.update(false, func(r *datadir.Record) {
		recent := datadir.Recent(r.FalseAlarms, now)
		r.FalseAlarms = append(recent[:min(len(recent), datadir.MaxIncidents)], now)
	})
}

// Condemn stores the verdict if the member has failed because of damage. Call it as soon as the member stops.
func (l *Ledger) Condemn() {
	if damage, ok := errors.AsType[*datadir.DamageError](l.env.Err()); ok {
		l.storeVerdict(damage.Verdict)
	}
}

// Stamp ties the verdict about a rolled-back or emptied directory to its raft log. The verdict then ends if other files take
// the place of these. files is nil if the log has the old format.
//
// REQUIRES: nothing writes to the log any more.
func (l *Ledger) Stamp(files *raftlog.Files) {
	damage, ok := errors.AsType[*datadir.DamageError](l.env.Err())
	if !ok || damage.Harm == datadir.Damaged || files == nil || files.SyncMark() != nil {
		return
	}
	v := damage.Verdict
	v.Files = &datadir.Stamp{MemberID: l.env.ID.MemberID, Mark: files.Mark()}
	l.storeVerdict(v)
}

func (l *Ledger) storeVerdict(v datadir.Verdict) {
	err := l.update(true, func(r *datadir.Record) {
		if r.Floor != nil && v.Harm == datadir.Damaged {
			v.Harm = datadir.RolledBack // A check of the files must not acquit a member that has not caught up.
		}
		*r = r.WithVerdict(&v)
	})
	if err != nil {
		l.env.Logger.Error("cannot record that the data directory is damaged; check the disk", "error", err)
	}
}

// IsCondemned reports whether the next start will find this process's verdict.
func (l *Ledger) IsCondemned() bool { return l.isCondemned.Load() }
