package guard

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/internal/datadir"
	"github.com/pebbledash/pebbledash/storage/internal/identity"
	"github.com/pebbledash/pebbledash/storage/internal/node"
	"github.com/pebbledash/pebbledash/storage/internal/peerapi"
)

const (
	// firstRoundDelay is how long after the start the first round begins.
	firstRoundDelay = time.Minute
	// minRoundRate is the least rate of a round, in bytes per second.
	minRoundRate = 1 << 20
	// minReadPause is the shortest pause between reads. Shorter ones are added up.
	minReadPause = 100 * time.Millisecond
)

// A FileCheck reads all of the member's files in the background, to find damage in data that nobody asks for.
type FileCheck struct {
	env *node.Env
	cfg Config
	// historyDirs holds the databases that the member can do without.
	historyDirs []string

	// damage is the last round's finding in the files that only a repair can replace, or nil.
	damage atomic.Pointer[datadir.DamageError]
	// damaged is the number of databases in which the last round found damage.
	damaged atomic.Int64
	// bytesRead counts the bytes of all rounds.
	bytesRead atomic.Int64
	// finished is the Unix time at which the last round ended.
	finished atomic.Int64
	// rewriteMu is held while the raft log is written anew.
	rewriteMu sync.Mutex
}

// NewFileCheck returns a FileCheck of the member's files. historyDirs holds the databases that the member can do without. The
// caller must run [FileCheck.Run] and [FileCheck.KeepLog].
func NewFileCheck(env *node.Env, cfg Config, historyDirs ...string) *FileCheck {
	return &FileCheck{env: env, cfg: cfg, historyDirs: historyDirs}
}

// Run makes a round in each Config.FileCheckInterval.
func (fc *FileCheck) Run(ctx context.Context) {
	interval := fc.cfg.FileCheckInterval
	for pause := min(interval, firstRoundDelay); interval > 0 && fc.Pause(ctx, pause) == nil; {
		began := fc.env.Clock.Now()
		err := fc.Round(ctx, fc.pace(ctx))
		pause = max(interval-fc.env.Clock.Since(began), minReadPause)
		if err != nil && ctx.Err() == nil {
			fc.env.Logger.Warn("cannot check this member's files", "error", err)
			pause = min(pause, firstRoundDelay)
		}
	}
}

// Pause waits between rounds. If a file is damaged, it stops the member as soon as the others can repair it. Until
// then the member is of more use running: it stops anyway if a request needs the damaged block.
func (fc *FileCheck) Pause(ctx context.Context, pause time.Duration) error {
	damage := fc.damage.Load()
	if damage == nil || !fc.cfg.AutoRepair {
		return fc.env.Await(ctx, nil, pause)
	}
	for began, logged := fc.env.Clock.Now(), ""; ctx.Err() == nil && fc.env.Clock.Since(began) < pause; {
		if err := fc.CheckDispensable(ctx); err == nil {
			fc.stop(ctx, damage)
		} else if err.Error() != logged {
			logged = err.Error()
			fc.env.Logger.Warn("the repair of a damaged file must wait", "error", err)
		}
		_ = fc.env.Await(ctx, nil, min(pause, reminderInterval))
	}
	return ctx.Err()
}

// CheckDispensable returns an error unless the other voters can serve without this member, and repair it.
func (fc *FileCheck) CheckDispensable(ctx context.Context) error {
	dir := fc.cfg.Dir
	members := fc.cfg.Member.Cluster().Members
	sound := 0
	for _, i := range members {
		if i.ID == fc.env.ID.MemberID || fc.cfg.Peers == nil || !fc.cfg.Peers.HasConnection(i.ID) {
			continue
		}
		if i.Replaces != 0 {
			return fmt.Errorf("member %s is being repaired", i.Name)
		}
		ctx, cancel := context.WithTimeout(ctx, fc.env.RequestTimeout())
		if _, err := fc.cfg.Peers.Call(ctx, i.ID, peerapi.MethodIsSound, nil); err == nil && !i.IsLearner {
			sound++
		}
		cancel()
	}
	if sound <= len(identity.Voters(members))/2 {
		return errors.New("too few other members are up to date, and have found their own files intact")
	}
	left, _, known, err := engine.SpaceLeft(fc.cfg.Dir.FS(), dir.StateDir())
	if err == nil && known && int64(left) < engine.DataBytes(fc.cfg.Dir.FS(), dir.StateDir()) {
		return errors.New("the disk has no room for a second copy of the data: enlarge it, or stop the member and move its data directory away")
	}
	return nil
}

// IsDamaged reports whether the last round has found damage that needs a repair.
func (fc *FileCheck) IsDamaged() bool { return fc.damage.Load() != nil }

// CheckSound returns an error unless the files are known to be intact, or are never checked.
func (fc *FileCheck) CheckSound() error {
	if fc.IsDamaged() || (fc.finished.Load() == 0 && fc.cfg.FileCheckInterval > 0) {
		return errors.New("member: the files are not known to be intact")
	}
	return nil
}

// flushTimeout bounds the last flush of a damaged member.
const flushTimeout = 3 * time.Second

// stop fails the member. It flushes the state, so that "salvage" needs nothing from a damaged log.
func (fc *FileCheck) stop(ctx context.Context, damage error) {
	fc.env.Fail(damage)
	if fc.cfg.State.CheckManifest() == nil {
		if flushed, err := fc.cfg.State.AsyncFlush(); err == nil {
			_ = fc.env.Await(context.WithoutCancel(ctx), flushed, flushTimeout)
		}
	}
}

// Round reads every file once. It returns an error if it cannot tell whether they are damaged.
func (fc *FileCheck) Round(ctx context.Context, pace engine.Pace) error {
	err := fc.checkRestartable(ctx, pace)
	if engine.IsDamage(err) && ctx.Err() == nil && len(identity.Voters(fc.cfg.Member.Cluster().Members)) == 1 {
		if gone := fc.cfg.State.CheckInPlace(); gone != nil && !errors.Is(fc.cfg.Dir.CheckInPlace(), datadir.ErrReplaced) {
			fc.damaged.Store(1)
			return gone // Recovery.Run logs the advice.
		}
		fc.stop(ctx, err) // Further writes would survive a restart nowhere.
		return err
	}
	if err == nil {
		err = engine.CheckFiles(fc.cfg.Dir.FS(), fc.cfg.Dir.StateDir(), "", pace)
	}
	damage := datadir.AsDamage(err, fc.cfg.Dir.Path(""))
	damaged := int64(0)
	if ctx.Err() != nil || (err != nil && damage == nil) {
		return cmp.Or(ctx.Err(), err)
	}
	fc.damage.Store(damage)
	if damage != nil {
		damaged++
		fc.env.Logger.Error("a file is damaged; this member stops when a request needs the file, or when the other members can repair it", "error", damage)
	}
	for _, db := range fc.historyDirs {
		if !fc.cfg.Dir.Exists(db) {
			continue
		}
		switch err := engine.CheckFiles(fc.cfg.Dir.FS(), db, "", pace); {
		case ctx.Err() != nil, err != nil && !engine.IsDamage(err):
			return cmp.Or(ctx.Err(), err)
		case err != nil:
			damaged++
			fc.env.Logger.Error("a file of the history is damaged; the next start begins a new history",
				"error", errors.Join(err, engine.MarkSuspect(fc.cfg.Dir.FS(), db)))
		}
	}
	fc.damaged.Store(damaged)
	fc.finished.Store(fc.env.Clock.Now().Unix())
	return nil
}

// rewriteTimeout bounds the attempt to get rid of a damaged part of the raft log.
const rewriteTimeout = time.Minute

// checkRestartable reads the files that only a start needs. The running member knows all that its raft log says, so it
// writes a damaged one anew.
func (fc *FileCheck) checkRestartable(ctx context.Context, pace engine.Pace) error {
	if err := cmp.Or(fc.cfg.Dir.CheckIdentity(), fc.cfg.State.CheckManifest()); err != nil {
		return err
	}
	found := fc.cfg.Logs.Files().Check(pace)
	if !engine.IsDamage(found) || !fc.cfg.AutoRepair {
		return found
	}
	// With a damaged state, the log may have the last copy of some writes.
	if err := fc.cfg.Dir.CheckState(ctx, ""); err != nil {
		return errors.Join(found, err)
	}
	if err := fc.rewriteLog(ctx, found); err != nil {
		return err
	}
	return fc.cfg.Logs.Files().Check(pace)
}

// rewriteLog writes the raft log anew, because of the given damage.
func (fc *FileCheck) rewriteLog(ctx context.Context, found error) error {
	fc.rewriteMu.Lock()
	defer fc.rewriteMu.Unlock()
	ctx, cancel := context.WithTimeout(ctx, rewriteTimeout)
	defer cancel()
	if err := fc.cfg.Dir.RemakeLogDir(fc.cfg.Logs.Mark().Born); err != nil {
		return errors.Join(found, err)
	}
	if err := fc.cfg.Member.RewriteLog(ctx); err != nil {
		return errors.Join(found, err)
	}
	fc.env.Logger.Warn("wrote the raft log anew, and no write is lost; check the disk", "cause", found)
	return fc.cfg.RepairFile.countIncident()
}

// settleTime lets a command finish that deletes the state too.
const settleTime = 250 * time.Millisecond

// KeepLog notices when the raft log is deleted or replaced, because later writes would be in no file. It writes the log anew. If it
// cannot, it stops the member, whose state then has all applied writes.
func (fc *FileCheck) KeepLog(ctx context.Context) {
	files := fc.cfg.Logs.Files()
	// Without its state the process may have the last copy, and must go on. Recovery.Run says so.
	isOnlyLogGone := func() bool { return files.CheckInPlace() != nil && fc.cfg.State.CheckInPlace() == nil }
	for fc.env.Await(ctx, nil, placeInterval) == nil {
		if !isOnlyLogGone() || fc.env.Await(ctx, nil, settleTime) != nil || !isOnlyLogGone() {
			continue
		}
		err := files.CheckInPlace()
		if err != nil && fc.cfg.AutoRepair {
			fc.env.Logger.Error("the raft log was deleted or replaced; writing it anew", "error", err)
			err = fc.rewriteLog(ctx, err)
		}
		if err != nil && ctx.Err() == nil && isOnlyLogGone() {
			fc.stop(ctx, err)
		}
	}
}

// pace returns the pace at which a round takes at most about half of the interval.
func (fc *FileCheck) pace(ctx context.Context) engine.Pace {
	bytes := float64(fc.cfg.State.Metrics().DiskSpaceUsage()) + float64(fc.cfg.Dir.Bytes(fc.cfg.Dir.Path(datadir.LogFilesName), 1))
	bytes += float64(engine.DataBytes(fc.cfg.Dir.FS(), fc.cfg.Dir.HistoryDir()))
	rate := max(2*bytes/fc.cfg.FileCheckInterval.Seconds(), minRoundRate)
	var owed time.Duration
	return func(n int) error {
		fc.bytesRead.Add(int64(n))
		if owed += time.Duration(float64(n) / rate * float64(time.Second)); owed >= minReadPause {
			_ = fc.env.Await(ctx, nil, owed)
			owed = 0
		}
		return ctx.Err()
	}
}

// Register registers the metrics of the rounds.
func (fc *FileCheck) Register(reg prometheus.Registerer) {
	auto := promauto.With(reg)
	value := func(n *atomic.Int64) func() float64 { return func() float64 { return float64(n.Load()) } }
	auto.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "pebbledash_member_damaged_databases", Help: "Databases of this member in which the last check of all files found damage.",
	}, func() float64 {
		if fc.env.IsDeleted() {
			return float64(max(fc.damaged.Load(), 1))
		}
		return float64(fc.damaged.Load())
	})
	auto.NewCounterFunc(prometheus.CounterOpts{
		Name: "pebbledash_member_checked_bytes_total", Help: "Bytes that the checks of all files have read.",
	}, value(&fc.bytesRead))
	auto.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "pebbledash_member_file_check_timestamp_seconds", Help: "Time at which the last check of all files ended; 0 before the first.",
	}, value(&fc.finished))
}
