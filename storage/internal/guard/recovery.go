package guard

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"github.com/pebbledash/pebbledash/storage/internal/datadir"
	"github.com/pebbledash/pebbledash/storage/internal/identity"
	"github.com/pebbledash/pebbledash/storage/internal/notify"
	"github.com/pebbledash/pebbledash/storage/internal/peerapi"
)

// Recovery is a running member's part in repairs. It stores the verdict that begins one, finishes one that the start has
// prepared, and looks after the files that were set aside.
type Recovery struct {
	*Config
	// record is the content of the file REPAIR.
	record atomic.Pointer[datadir.Record]
	// isCondemned is set once this process has stored a verdict, which is final.
	isCondemned atomic.Bool
	// isFinished is set once the member has caught up, and finished is notified then.
	isFinished atomic.Bool
	finished   notify.Notifier
	// asideBytes is the size of the files that are set aside.
	asideBytes atomic.Int64
	// writeMu serializes changes of the file REPAIR. No other lock of this package is taken while it is held.
	writeMu sync.Mutex
}

// Load must be called first, with the content of the file REPAIR.
func (rv *Recovery) Load(record datadir.Record) { rv.record.Store(&record) }

// update durably changes the record, unless this process has stored a verdict and the change is none.
func (rv *Recovery) update(isVerdict bool, change func(*datadir.Record)) error {
	rv.writeMu.Lock()
	defer rv.writeMu.Unlock()
	if rv.isCondemned.Load() && !isVerdict {
		return nil
	}
	record := *rv.record.Load()
	change(&record)
	if err := rv.Dir.WriteRecord(record); err != nil {
		return err
	}
	rv.Load(record)
	rv.isCondemned.Store(isVerdict)
	return nil
}

func (rv *Recovery) countIncident() error {
	now := rv.Clock.Now()
	return rv.update(false, func(r *datadir.Record) {
		recent := datadir.Recent(r.FalseAlarms, now)
		r.FalseAlarms = append(recent[:min(len(recent), datadir.MaxIncidents)], now)
	})
}

// Condemn stores the verdict if the member has failed because of damage. Call it at once, and again with isFinal once
// the raft log is at rest. The verdict then ends if other files take the place of these.
func (rv *Recovery) Condemn(isFinal bool) {
	damage, ok := errors.AsType[*datadir.DamageError](rv.Member.Err())
	if !ok || rv.record.Load() == nil || isFinal && (damage.Harm == datadir.Damaged || rv.Files == nil || rv.Files.SyncMark() != nil) {
		return
	}
	v := damage.Verdict
	if isFinal {
		v.Files = &datadir.Stamp{MemberID: rv.Identity.MemberID, Mark: rv.Mark()}
	}
	err := rv.update(true, func(r *datadir.Record) {
		if r.Floor != nil && v.Harm == datadir.Damaged {
			v.Harm = datadir.RolledBack // A check of the files must not acquit a member that has not caught up.
		}
		*r = r.WithVerdict(&v)
	})
	if err != nil {
		rv.Logger.Error("cannot record that the data directory is damaged; check the disk", "error", err)
	}
}

// IsCondemned reports whether the next start will find this process's verdict.
func (rv *Recovery) IsCondemned() bool { return rv.isCondemned.Load() }

// Finish ends a repair, if there is one: the member becomes a voter again, and its old files begin to expire.
//
// REQUIRES: the member has caught up.
func (rv *Recovery) Finish(ctx context.Context, gate *Gate) {
	record := rv.record.Load()
	for {
		changed := rv.Member.MembersChanged()
		self, found := identity.Find(rv.Member.Cluster().Members, rv.Identity.MemberID)
		if !found || self.IsLearner && (record.Promote || self.Replaces != 0) {
			if err := rv.Member.Promote(ctx); err != nil {
				rv.Logger.Debug("cannot become a voter yet", "error", err)
			}
		} else if !slices.ContainsFunc(rv.Replicas, func(r Replica) bool { return r.Log.End().Last.Before(gate.floor[r.ID()].Last) }) {
			break
		}
		if rv.await(ctx, changed, rv.Tick) != nil {
			return
		}
	}
	if v := record.Verdict; v != nil && record.NewID == rv.Identity.MemberID && ctx.Err() == nil {
		if err := rv.Dir.Release(identity.FormatID(record.NewID), v, rv.Clock.Now()); err != nil {
			rv.Logger.Warn("cannot give the damaged files a date of expiry", "error", err)
		}
		if !v.MayBeNew {
			rv.Logger.Warn("this member is repaired; check its disk", "cause", v.Cause)
		}
	}
	if (record.Verdict != nil || record.Mended != nil) && ctx.Err() == nil {
		err := rv.update(false, func(r *datadir.Record) {
			*r = r.WithVerdict(nil)
			r.Mended = nil
		})
		if err != nil {
			rv.Member.Fail(err)
		}
	}
	rv.isFinished.Store(ctx.Err() == nil)
	rv.finished.Notify()
}

const (
	// copiesInterval is how often the files that are set aside are measured.
	copiesInterval = time.Minute
	// copyDepth is the depth of the deepest file in such a folder.
	copyDepth = 4
)

// KeepCopies measures the old files. Once the member has caught up, it says where they are, and deletes the expired ones.
func (rv *Recovery) KeepCopies(ctx context.Context) {
	for hasListed := false; ctx.Err() == nil; {
		finished := rv.finished.Wait()
		isFinished := rv.isFinished.Load()
		copies, err := rv.Dir.Copies()
		total := int64(0)
		for _, c := range copies {
			bytes := rv.Dir.Bytes(c.Path, copyDepth)
			total += bytes
			until := "you delete them"
			if !c.Expires.IsZero() {
				until = c.Expires.Format(time.RFC3339)
			}
			switch {
			case !isFinished:
			case !c.Expires.IsZero() && rv.Clock.Now().After(c.Expires) && err == nil:
				rv.Logger.Info("deleting old files that have expired", "path", c.Path)
				err = rv.Dir.Delete(c)
			case !hasListed:
				rv.Logger.Warn("keeping old files, which may hold Secrets", "path", c.Path, "bytes", bytes, "until", until)
			}
		}
		rv.asideBytes.Store(total)
		if err != nil {
			rv.Logger.Warn("cannot look after the old files", "error", err)
		}
		hasListed = isFinished
		_ = rv.await(ctx, finished, copiesInterval)
	}
}

// Status describes the repair that the member is finishing, if any.
func (rv *Recovery) Status() peerapi.RepairStatus {
	record := rv.record.Load()
	if record.NewID == 0 || record.Verdict == nil {
		return peerapi.RepairStatus{}
	}
	return peerapi.RepairStatus{Step: peerapi.RepairCopying, Summary: fmt.Sprintf("the member's data directory was %s; the member "+
		"is copying the data from the other members: %s", record.Verdict.Harm, rv.Member.CopyProgress())}
}

// Check is the health check that fails during a repair.
func (rv *Recovery) Check(context.Context) error {
	if s := rv.Status(); s.Step != peerapi.NoRepair {
		return errors.New(s.Summary)
	}
	return nil
}

// placeInterval is how often a member looks whether its directory is still in place.
const placeInterval = time.Second

// Run logs the progress of a repair. It stops the member if another directory takes the place of its own. A directory that
// is only gone does not stop it, because the open files may be the last copy.
func (rv *Recovery) Run(ctx context.Context) {
	var advised time.Time
	for logged := (time.Time{}); ctx.Err() == nil; _ = rv.await(ctx, nil, placeInterval) {
		if s := rv.Status(); s.Step != peerapi.NoRepair && rv.Clock.Since(logged) >= reminderInterval {
			logged = rv.Clock.Now()
			rv.Logger.Info("the repair is under way", "status", s.Summary)
		}
		if err := rv.Dir.CheckInPlace(); errors.Is(err, datadir.ErrReplaced) {
			rv.Member.Fail(err)
			return
		}
		// The health checks ignore this state, because a supervisor's restart would destroy the last copy.
		gone := rv.State.CheckInPlace()
		rv.IsDeleted.Store(gone != nil)
		if gone != nil && rv.Clock.Since(advised) >= reminderInterval && len(identity.Voters(rv.Member.Cluster().Members)) == 1 {
			advised = rv.Clock.Now()
			rv.Logger.Error("this process may have the last copy of the data; do not stop it, and run \"etcdctl snapshot save\" now", "error", gone)
		}
	}
}

// RegisterRepairStep registers the metric that shows how far a repair is.
func RegisterRepairStep(reg prometheus.Registerer, status func() peerapi.RepairStatus) {
	promauto.With(reg).NewGaugeFunc(prometheus.GaugeOpts{
		Name: "pebbledash_member_repair_step",
		Help: "Step of this member's repair: 0 none, 1 checking its files, 2 waiting for the other members, 3 copying their data.",
	}, func() float64 { return float64(status().Step) })
}

// Register registers the metrics of repairs.
func (rv *Recovery) Register(reg prometheus.Registerer) {
	RegisterRepairStep(reg, rv.Status)
	promauto.With(reg).NewGaugeFunc(prometheus.GaugeOpts{
		Name: "pebbledash_member_recent_repairs",
		Help: "Repairs of this member in the last 24 hours, including restarts after failed reads of intact files.",
	}, func() float64 {
		record, now := rv.record.Load(), rv.Clock.Now()
		return float64(len(datadir.Recent(record.Repairs, now)) + len(datadir.Recent(record.FalseAlarms, now)))
	})
	promauto.With(reg).NewGaugeFunc(prometheus.GaugeOpts{
		Name: "pebbledash_member_set_aside_bytes", Help: "Size of the old files that repairs and conversions have set aside.",
	}, func() float64 { return float64(rv.asideBytes.Load()) })
}
