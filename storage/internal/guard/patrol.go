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
	// patrolDelay is how long after the start the first round begins.
	patrolDelay = time.Minute
	// minPatrolRate is the least rate of a round, in bytes per second.
	minPatrolRate = 1 << 20
	// minPatrolPause is the shortest pause between reads. Shorter ones are added up.
	minPatrolPause = 100 * time.Millisecond
)

// A Patrol reads all of the member's files in the background, to find damage in data that nobody asks for.
type Patrol struct {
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

// NewPatrol returns a Patrol of the member's files. historyDirs holds the databases that the member can do without. The
// caller must run [Patrol.Run] and [Patrol.KeepLog].
func NewPatrol(env *node.Env, cfg Config, historyDirs ...string) *Patrol {
	return &Patrol{env: env, cfg: cfg, historyDirs: historyDirs}
}

// Run makes a round in each Config.FileCheckInterval.
func (p *Patrol) Run(ctx context.Context) {
	interval := p.cfg.FileCheckInterval
	for pause := min(interval, patrolDelay); interval > 0 && p.Pause(ctx, pause) == nil; {
		began := p.env.Clock.Now()
		err := p.Round(ctx, p.pace(ctx))
		pause = max(interval-p.env.Clock.Since(began), minPatrolPause)
		if err != nil && ctx.Err() == nil {
			p.env.Logger.Warn("cannot check this member's files", "error", err)
			pause = min(pause, patrolDelay)
		}
	}
}

// Pause waits between rounds. If a file is damaged, it stops the member as soon as the others can repair it. Until
// then the member is of more use running: it stops anyway if a request needs the damaged block.
func (p *Patrol) Pause(ctx context.Context, pause time.Duration) error {
	damage := p.damage.Load()
	if damage == nil || !p.cfg.AutoRepair {
		return p.env.Await(ctx, nil, pause)
	}
	for began, logged := p.env.Clock.Now(), ""; ctx.Err() == nil && p.env.Clock.Since(began) < pause; {
		if err := p.CheckDispensable(ctx); err == nil {
			p.stop(ctx, damage)
		} else if err.Error() != logged {
			logged = err.Error()
			p.env.Logger.Warn("the repair of a damaged file must wait", "error", err)
		}
		_ = p.env.Await(ctx, nil, min(pause, reminderInterval))
	}
	return ctx.Err()
}

// CheckDispensable returns an error unless the other voters can serve without this member, and repair it.
func (p *Patrol) CheckDispensable(ctx context.Context) error {
	dir := p.cfg.Dir
	members := p.cfg.Member.Cluster().Members
	sound := 0
	for _, i := range members {
		if i.ID == p.env.ID.MemberID || p.cfg.Peers == nil || !p.cfg.Peers.HasConnection(i.ID) {
			continue
		}
		if i.Replaces != 0 {
			return fmt.Errorf("member %s is being repaired", i.Name)
		}
		ctx, cancel := context.WithTimeout(ctx, p.env.RequestTimeout())
		if _, err := p.cfg.Peers.Call(ctx, i.ID, peerapi.MethodIsSound, nil); err == nil && !i.IsLearner {
			sound++
		}
		cancel()
	}
	if sound <= len(identity.Voters(members))/2 {
		return errors.New("too few other members are up to date, and have found their own files intact")
	}
	left, _, known, err := engine.SpaceLeft(p.cfg.Dir.FS(), dir.StateDir())
	if err == nil && known && int64(left) < engine.DataBytes(p.cfg.Dir.FS(), dir.StateDir()) {
		return errors.New("the disk has no room for a second copy of the data: enlarge it, or stop the member and move its data directory away")
	}
	return nil
}

// IsDamaged reports whether the last round has found damage that needs a repair.
func (p *Patrol) IsDamaged() bool { return p.damage.Load() != nil }

// CheckSound returns an error unless the files are known to be intact, or are never checked.
func (p *Patrol) CheckSound() error {
	if p.IsDamaged() || (p.finished.Load() == 0 && p.cfg.FileCheckInterval > 0) {
		return errors.New("member: the files are not known to be intact")
	}
	return nil
}

// flushTimeout bounds the last flush of a damaged member.
const flushTimeout = 3 * time.Second

// stop fails the member. It flushes the state, so that "salvage" needs nothing from a damaged log.
func (p *Patrol) stop(ctx context.Context, damage error) {
	if p.env.Fail(damage); p.cfg.State.CheckManifest() == nil {
		if flushed, err := p.cfg.State.AsyncFlush(); err == nil {
			_ = p.env.Await(context.WithoutCancel(ctx), flushed, flushTimeout)
		}
	}
}

// Round reads every file once. It returns an error if it cannot tell whether they are damaged.
func (p *Patrol) Round(ctx context.Context, pace engine.Pace) error {
	err := p.checkRestartable(ctx, pace)
	if engine.IsDamage(err) && ctx.Err() == nil && len(identity.Voters(p.cfg.Member.Cluster().Members)) == 1 {
		if gone := p.cfg.State.CheckInPlace(); gone != nil && !errors.Is(p.cfg.Dir.CheckInPlace(), datadir.ErrReplaced) {
			p.damaged.Store(1)
			return gone // Recovery.Run logs the advice.
		}
		p.stop(ctx, err) // Further writes would survive a restart nowhere.
		return err
	}
	if err == nil {
		err = engine.CheckFiles(p.cfg.Dir.FS(), p.cfg.Dir.StateDir(), "", pace)
	}
	damage := datadir.AsDamage(err, p.cfg.Dir.Path(""))
	damaged := int64(0)
	if ctx.Err() != nil || (err != nil && damage == nil) {
		return cmp.Or(ctx.Err(), err)
	}
	if p.damage.Store(damage); damage != nil {
		damaged++
		p.env.Logger.Error("a file is damaged; this member stops when a request needs the file, or when the other members can repair it", "error", damage)
	}
	for _, db := range p.historyDirs {
		if !p.cfg.Dir.Exists(db) {
			continue
		}
		switch err := engine.CheckFiles(p.cfg.Dir.FS(), db, "", pace); {
		case ctx.Err() != nil, err != nil && !engine.IsDamage(err):
			return cmp.Or(ctx.Err(), err)
		case err != nil:
			damaged++
			p.env.Logger.Error("a file of the history is damaged; the next start begins a new history",
				"error", errors.Join(err, engine.MarkSuspect(p.cfg.Dir.FS(), db)))
		}
	}
	p.damaged.Store(damaged)
	p.finished.Store(p.env.Clock.Now().Unix())
	return nil
}

// rewriteTimeout bounds the attempt to get rid of a damaged part of the raft log.
const rewriteTimeout = time.Minute

// checkRestartable reads the files that only a start needs. The running member knows all that its raft log says, so it
// writes a damaged one anew.
func (p *Patrol) checkRestartable(ctx context.Context, pace engine.Pace) error {
	if err := cmp.Or(p.cfg.Dir.CheckIdentity(), p.cfg.State.CheckManifest()); err != nil {
		return err
	}
	found := p.cfg.Dir.CheckLog(p.cfg.Logs.Files(), pace)
	if !engine.IsDamage(found) || !p.cfg.AutoRepair {
		return found
	}
	// With a damaged state, the log may have the last copy of some writes.
	if err := p.cfg.Dir.CheckState(ctx, ""); err != nil {
		return errors.Join(found, err)
	}
	if err := p.rewriteLog(ctx, found); err != nil {
		return err
	}
	return p.cfg.Dir.CheckLog(p.cfg.Logs.Files(), pace)
}

// rewriteLog writes the raft log anew, because of the given damage.
func (p *Patrol) rewriteLog(ctx context.Context, found error) error {
	p.rewriteMu.Lock()
	defer p.rewriteMu.Unlock()
	ctx, cancel := context.WithTimeout(ctx, rewriteTimeout)
	defer cancel()
	if err := p.cfg.Dir.RemakeLogDir(p.cfg.Logs.Mark().Born); err != nil {
		return errors.Join(found, err)
	}
	if err := p.cfg.Member.RewriteLog(ctx); err != nil {
		return errors.Join(found, err)
	}
	p.env.Logger.Warn("wrote the raft log anew, and no write is lost; check the disk", "cause", found)
	return p.cfg.Ledger.countIncident()
}

// settleTime lets a command finish that deletes the state too.
const settleTime = 250 * time.Millisecond

// KeepLog notices when the raft log is deleted, because later writes would be in no file. It writes the log anew. If it
// cannot, it stops the member, whose state then has all applied writes.
func (p *Patrol) KeepLog(ctx context.Context) {
	files := p.cfg.Logs.Files()
	// Without its state the process may have the last copy, and must go on. Recovery.Run says so.
	isOnlyLogGone := func() bool { return files.CheckInPlace() != nil && p.cfg.State.CheckInPlace() == nil }
	for files != nil && p.env.Await(ctx, nil, placeInterval) == nil {
		if !isOnlyLogGone() || p.env.Await(ctx, nil, settleTime) != nil || !isOnlyLogGone() {
			continue
		}
		err := files.CheckInPlace()
		if err != nil && p.cfg.AutoRepair {
			p.env.Logger.Error("the raft log was deleted; writing it anew", "error", err)
			err = p.rewriteLog(ctx, err)
		}
		if err != nil && ctx.Err() == nil && isOnlyLogGone() {
			p.stop(ctx, err)
		}
	}
}

// pace returns the pace at which a round takes at most about half of the interval.
func (p *Patrol) pace(ctx context.Context) engine.Pace {
	bytes := float64(p.cfg.State.Metrics().DiskSpaceUsage()) + float64(p.cfg.Dir.Bytes(p.cfg.Dir.Path(datadir.LogFilesName), 1))
	bytes += float64(engine.DataBytes(p.cfg.Dir.FS(), p.cfg.Dir.HistoryDir()))
	rate := max(2*bytes/p.cfg.FileCheckInterval.Seconds(), minPatrolRate)
	var owed time.Duration
	return func(n int) error {
		p.bytesRead.Add(int64(n))
		if owed += time.Duration(float64(n) / rate * float64(time.Second)); owed >= minPatrolPause {
			_ = p.env.Await(ctx, nil, owed)
			owed = 0
		}
		return ctx.Err()
	}
}

// Register registers the metrics of the rounds.
func (p *Patrol) Register(reg prometheus.Registerer) {
	auto := promauto.With(reg)
	value := func(n *atomic.Int64) func() float64 { return func() float64 { return float64(n.Load()) } }
	auto.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "pebbledash_member_damaged_databases", Help: "Databases of this member in which the last check of all files found damage.",
	}, func() float64 {
		if p.env.IsDeleted() {
			return float64(max(p.damaged.Load(), 1))
		}
		return float64(p.damaged.Load())
	})
	auto.NewCounterFunc(prometheus.CounterOpts{
		Name: "pebbledash_member_checked_bytes_total", Help: "Bytes that the checks of all files have read.",
	}, value(&p.bytesRead))
	auto.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "pebbledash_member_file_check_timestamp_seconds", Help: "Time at which the last check of all files ended; 0 before the first.",
	}, value(&p.finished))
}
