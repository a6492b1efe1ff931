package guard

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"github.com/pebbledash/pebbledash/storage/internal/datadir"
	"github.com/pebbledash/pebbledash/storage/internal/identity"
	"github.com/pebbledash/pebbledash/storage/internal/node"
	"github.com/pebbledash/pebbledash/storage/internal/peerapi"
	"github.com/pebbledash/pebbledash/storage/internal/replica"
)

// Recovery finishes a repair that the start has prepared, and looks after the files that were set aside.
type Recovery struct {
	env  *node.Env
	cfg  Config
	gate *Gate

	// isFinished is set once the member has caught up, and finished is notified then.
	isFinished atomic.Bool
	finished   node.Notifier
	// asideBytes is the size of the files that are set aside.
	asideBytes atomic.Int64
}

// NewRecovery returns the Recovery of the member behind gate. The caller must run [Recovery.Run] and [Recovery.KeepCopies].
func NewRecovery(gate *Gate) *Recovery { return &Recovery{env: gate.env, cfg: gate.cfg, gate: gate} }

// Finish ends a repair, if there is one: the member becomes a voter again, and its old files begin to expire.
//
// REQUIRES: the member has caught up.
func (rv *Recovery) Finish(ctx context.Context) {
	record := rv.cfg.RepairFile.current()
	for {
		changed := rv.cfg.Member.MembersChanged()
		self, found := identity.Find(rv.cfg.Member.Cluster().Members, rv.env.ID.MemberID)
		if !found || (self.IsLearner && (record.Promote || self.Replaces != 0)) {
			if err := rv.cfg.Member.Promote(ctx); err != nil {
				rv.env.Logger.Debug("cannot become a voter yet", "error", err)
			}
		} else if !slices.ContainsFunc(rv.cfg.Replicas.All, func(r *replica.Replica) bool { return r.Log.End().Last.Before(rv.gate.floor[r.ID()].Last) }) {
			break
		}
		if rv.env.Await(ctx, changed, rv.env.TickInterval) != nil {
			return
		}
	}
	if v := record.Verdict; v != nil && record.NewID == rv.env.ID.MemberID && ctx.Err() == nil {
		if err := rv.cfg.Dir.Release(identity.FormatID(record.NewID), v, rv.env.Clock.Now()); err != nil {
			rv.env.Logger.Warn("cannot give the damaged files a date of expiry", "error", err)
		}
		if v.MayBeNew {
			rv.env.Logger.Info("this member has joined its cluster, and votes", "cluster", identity.FormatID(rv.env.ID.ClusterID))
		} else {
			rv.env.Logger.Warn("this member is repaired; check its disk", "cause", v.Cause)
		}
	}
	if (record.Verdict != nil || record.Mended != nil) && ctx.Err() == nil {
		err := rv.cfg.RepairFile.update(false, func(r *datadir.Record) {
			*r = r.WithVerdict(nil)
			r.Mended = nil
		})
		if err != nil {
			rv.env.Fail(err)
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
		copies, err := rv.cfg.Dir.Copies()
		total := int64(0)
		for _, c := range copies {
			bytes := rv.cfg.Dir.Bytes(c.Path, copyDepth)
			total += bytes
			until := "you delete them"
			if !c.Expires.IsZero() {
				until = c.Expires.Format(time.RFC3339)
			}
			switch {
			case !isFinished:
			case !c.Expires.IsZero() && rv.env.Clock.Now().After(c.Expires) && err == nil:
				rv.env.Logger.Info("deleting old files that have expired", "path", c.Path)
				err = rv.cfg.Dir.Delete(c)
			case !hasListed:
				rv.env.Logger.Warn("keeping old files, which may hold Secrets", "path", c.Path, "bytes", bytes, "until", until)
			}
		}
		rv.asideBytes.Store(total)
		if err != nil {
			rv.env.Logger.Warn("cannot look after the old files", "error", err)
		}
		hasListed = isFinished
		_ = rv.env.Await(ctx, finished, copiesInterval)
	}
}

// Status describes the repair that the member is finishing, if any.
func (rv *Recovery) Status() peerapi.RepairStatus {
	record := rv.cfg.RepairFile.current()
	if record.NewID == 0 || record.Verdict == nil {
		return peerapi.RepairStatus{}
	}
	cause := fmt.Sprint("the member's data directory was ", record.Verdict.Harm)
	if record.Verdict.MayBeNew {
		cause = "the member is new"
	}
	return peerapi.RepairStatus{
		Step: peerapi.RepairCopying, Summary: cause + "; the member is copying the data from the other members: " + rv.cfg.Member.CopyProgress(),
	}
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
	for logged := (time.Time{}); ctx.Err() == nil; _ = rv.env.Await(ctx, nil, placeInterval) {
		if s := rv.Status(); s.Step != peerapi.NoRepair && rv.env.Clock.Since(logged) >= reminderInterval {
			logged = rv.env.Clock.Now()
			rv.env.Logger.Info("the repair is under way", "status", s.Summary)
		}
		if err := rv.cfg.Dir.CheckInPlace(); errors.Is(err, datadir.ErrReplaced) {
			rv.env.Fail(err)
			return
		}
		// The health checks ignore this state, because a supervisor's restart would destroy the last copy.
		gone := rv.cfg.State.CheckInPlace()
		rv.env.SetDeleted(gone != nil)
		if gone != nil && rv.env.Clock.Since(advised) >= reminderInterval && len(identity.Voters(rv.cfg.Member.Cluster().Members)) == 1 {
			advised = rv.env.Clock.Now()
			rv.env.Logger.Error("this process may have the last copy of the data; do not stop it, and run \"etcdctl snapshot save\" now", "error", gone)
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
		record := rv.cfg.RepairFile.current()
		now := rv.env.Clock.Now()
		return float64(len(datadir.Recent(record.Repairs, now)) + len(datadir.Recent(record.FalseAlarms, now)))
	})
	promauto.With(reg).NewGaugeFunc(prometheus.GaugeOpts{
		Name: "pebbledash_member_set_aside_bytes", Help: "Size of the old files that repairs and conversions have set aside.",
	}, func() float64 { return float64(rv.asideBytes.Load()) })
}
