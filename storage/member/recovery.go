package member

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/group"
)

// recovery is a running member's part in repairs. It stores the verdict that begins one, and it finishes one that
// [Repair] has prepared.
type recovery struct {
	*env
	backend    *backend
	membership *membership
	reconfig   *reconfig

	// writeMu serializes changes of the file REPAIR. Acquire it before mu.
	writeMu sync.Mutex
	mu      sync.Mutex // guards the fields below; no other lock is taken while it is held
	record  repairRecord
	// isCondemned is set once this process has stored a verdict.
	isCondemned bool
}

func (rv *recovery) current() repairRecord {
	rv.mu.Lock()
	defer rv.mu.Unlock()
	return rv.record
}

// store durably replaces the verdict, which may be nil. A verdict of this process is final.
func (rv *recovery) store(v *verdict) error {
	rv.writeMu.Lock()
	defer rv.writeMu.Unlock()
	if rv.isCondemned {
		return nil
	}
	record := rv.current().withVerdict(v)
	if err := rv.backend.dir.writeRepair(record); err != nil {
		return err
	}
	rv.mu.Lock()
	defer rv.mu.Unlock()
	rv.record, rv.isCondemned = record, v != nil
	return nil
}

// condemn stores the verdict if the member has failed because of damage.
func (rv *recovery) condemn() {
	if damage, ok := errors.AsType[*DamageError](rv.err()); ok {
		if err := rv.store(&damage.verdict); err != nil {
			rv.cfg.Logger.Error("cannot record that the data directory is damaged; check the disk", "error", err)
		}
	}
}

// HasVerdict reports whether the data directory records damage, so that the next Open fails with a [DamageError].
func HasVerdict(dir string) bool {
	d := &DataDir{fs: engine.OSFS(), dir: dir, maxFormats: group.NewestFormats}
	return errors.As(d.checkNoVerdict(&Config{}), new(*DamageError))
}

// finish ends a repair, if there is one: the member becomes a voter again, and deletes its old files.
//
// REQUIRES: the member has caught up.
func (rv *recovery) finish(ctx context.Context) {
	record := rv.current()
	for {
		changed := rv.membership.changed.wait()
		self, found := findMember(rv.membership.list(), rv.id.MemberID)
		if found && (!self.IsLearner || !record.Promote && self.Replaces == 0) {
			break
		}
		promotion := memberChange{Kind: group.AddVoter, Info: Info{ID: rv.id.MemberID}, Promote: true, IsRetry: true}
		if _, err := rv.reconfig.request(ctx, promotion); err != nil {
			rv.cfg.Logger.Debug("cannot become a voter yet", "error", err)
		}
		if rv.await(ctx, changed, rv.cfg.TickInterval) != nil {
			return
		}
	}
	if record.Verdict == nil || ctx.Err() != nil {
		return
	}
	if record.NewID != 0 {
		if err := rv.backend.dir.removeDamaged(); err != nil {
			rv.cfg.Logger.Warn("cannot delete the damaged files; delete them to free their space", "error", err)
		}
		if !record.Verdict.MayBeNew {
			rv.cfg.Logger.Warn("this member is repaired; check its disk", "cause", record.Verdict.Cause)
		}
	}
	if err := rv.store(nil); err != nil {
		rv.fail(err)
	}
}

// status describes the repair that the member is finishing, if any.
func (rv *recovery) status() RepairStatus {
	record := rv.current()
	if record.NewID == 0 || record.Verdict == nil {
		return RepairStatus{}
	}
	done, bytes := 0, int64(0)
	for _, r := range rv.backend.replicas {
		done += int(min(r.AppliedIndex(), 1))
		bytes += r.receivedBytes.Load()
	}
	summary := fmt.Sprintf("the member's data directory was %s; the member is copying the data from the other members: "+
		"%d MiB received, %d of %d groups complete", record.Verdict.Harm, bytes>>20, done, len(rv.backend.replicas))
	if rv.backend.lacksSpace.Load() {
		summary += "; the disk has no room for the copy: enlarge it, or delete the folders named " +
			damagedName + " and " + strayName + " below " + rv.cfg.Dir
	}
	return RepairStatus{RepairCopying, summary}
}

// check is the health check that fails during a repair.
func (rv *recovery) check(context.Context) error {
	if s := rv.status(); s.Step != NoRepair {
		return errors.New(s.Summary)
	}
	return nil
}

// logProgress logs the status of a repair until it is done.
func (rv *recovery) logProgress(ctx context.Context) {
	for s := rv.status(); s.Step != NoRepair && ctx.Err() == nil; s = rv.status() {
		rv.cfg.Logger.Info("the repair is under way", "status", s.Summary)
		rv.sleep(ctx, reminderInterval)
	}
}

// RegisterRepairStep registers the metric that shows how far a repair is.
func RegisterRepairStep(reg prometheus.Registerer, status func() RepairStatus) {
	promauto.With(reg).NewGaugeFunc(prometheus.GaugeOpts{
		Name: "pebbledash_member_repair_step",
		Help: "Step of this member's repair: 0 none, 1 checking its files, 2 waiting for the other members, 3 copying their data.",
	}, func() float64 { return float64(status().Step) })
}

func (rv *recovery) register(reg prometheus.Registerer) {
	RegisterRepairStep(reg, rv.status)
	promauto.With(reg).NewGaugeFunc(prometheus.GaugeOpts{
		Name: "pebbledash_member_recent_repairs",
		Help: "Repairs of this member in the last 24 hours, including restarts after failed reads of intact files.",
	}, func() float64 {
		record, now := rv.current(), rv.cfg.Clock.Now()
		return float64(len(recent(record.Repairs, now)) + len(recent(record.FalseAlarms, now)))
	})
}
