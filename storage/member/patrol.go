package member

import (
	"cmp"
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"github.com/pebbledash/pebbledash/storage/engine"
)

const (
	// patrolDelay is how long after the start the first round begins.
	patrolDelay = time.Minute
	// minPatrolRate is the least rate of a round, in bytes per second.
	minPatrolRate = 1 << 20
	// minPatrolPause is the shortest pause between reads. Shorter ones are added up.
	minPatrolPause = 100 * time.Millisecond
)

// patrol reads all of the member's files in the background, to find damage in data that nobody asks for.
type patrol struct {
	*env
	backend    *backend
	network    *network
	membership *membership

	// damaged is the number of databases in which the last round found damage.
	damaged atomic.Int64
	// bytesRead counts the bytes of all rounds.
	bytesRead atomic.Int64
	// finished is the Unix time at which the last round ended.
	finished atomic.Int64
}

func (p *patrol) loop(ctx context.Context) {
	interval := p.cfg.FileCheckInterval
	var stateDamage error
	for pause := min(interval, patrolDelay); interval > 0 && p.wait(ctx, pause, stateDamage) == nil; {
		began := p.cfg.Clock.Now()
		stateDamage = p.round(ctx, p.pace(ctx))
		pause = max(interval-p.cfg.Clock.Since(began), minPatrolPause)
	}
}

// wait pauses between rounds. If the state is damaged, it stops the member as soon as the others can repair it. Until
// then the member is of more use running: it stops anyway if a request needs the damaged block.
func (p *patrol) wait(ctx context.Context, pause time.Duration, stateDamage error) error {
	if stateDamage == nil || !p.cfg.AutoRepair {
		return p.await(ctx, nil, pause)
	}
	for began := p.cfg.Clock.Now(); ctx.Err() == nil && p.cfg.Clock.Since(began) < pause; {
		// Pause at random, so that members that wait for the same event do not stop together.
		if p.sleep(ctx, rand.N(min(pause, reminderInterval))); ctx.Err() == nil && p.isDispensable() {
			p.fail(stateDamage)
		}
	}
	return ctx.Err()
}

// isDispensable reports whether the other voters are a quorum, and none is being repaired.
func (p *patrol) isDispensable() bool {
	members, connected := p.membership.list(), 0
	for _, i := range voters(members) {
		if p.network.peers != nil && p.network.peers.HasConnection(i.ID) {
			connected++
		}
	}
	return connected > len(voters(members))/2 && !slices.ContainsFunc(members, func(i Info) bool { return i.Replaces != 0 })
}

// round reads every file once. It returns the damage that it has found in the state's tables and blob files.
func (p *patrol) round(ctx context.Context, pace engine.Pace) (stateDamage error) {
	dir := p.backend.dir
	if err := p.checkRestartable(pace); p.isDamage(ctx, err) {
		// Further writes would not survive a restart. Flush, so that "salvage" needs nothing from a damaged log.
		p.fail(errors.Join(err, p.backend.flushState()))
		return nil
	}
	damaged := int64(0)
	for _, db := range []string{dir.HistoryDir(), p.cfg.FS.PathJoin(dir.HistoryDir(), auditName)} {
		if !dir.exists(db) {
			continue
		}
		if err := engine.CheckFiles(p.cfg.FS, db, "", pace); p.isDamage(ctx, err) {
			damaged++
			p.cfg.Logger.Error("a file of the history is damaged; the next start begins a new history",
				"error", errors.Join(err, engine.MarkSuspect(p.cfg.FS, db)))
		}
	}
	if err := engine.CheckFiles(p.cfg.FS, dir.StateDir(), "", pace); p.isDamage(ctx, err) {
		damaged, stateDamage = damaged+1, err
		p.cfg.Logger.Error("a file is damaged; this member stops when a request needs the file, or when the other members can repair it",
			"error", asDamage(err, p.cfg.Dir))
	}
	p.damaged.Store(damaged)
	p.finished.Store(p.cfg.Clock.Now().Unix())
	return stateDamage
}

// isDamage reports whether a check has found damage. It logs other failures.
func (p *patrol) isDamage(ctx context.Context, err error) bool {
	if err != nil && !engine.IsDamage(err) && ctx.Err() == nil {
		p.cfg.Logger.Warn("cannot check this member's files", "error", err)
	}
	return engine.IsDamage(err) && ctx.Err() == nil
}

// checkRestartable reads the files that only a start needs.
func (p *patrol) checkRestartable(pace engine.Pace) error {
	dir := p.backend.dir
	_, versionErr := dir.readVersion()
	_, _, originErr := dir.readOrigin()
	if err := cmp.Or(versionErr, originErr, p.backend.state.CheckManifest()); err != nil {
		return err
	}
	if files, ok := p.backend.logs.(logFiles); ok {
		return files.Check(pace)
	}
	return engine.CheckFiles(p.cfg.FS, dir.LogDir(), "", pace)
}

// pace returns the pace at which a round takes at most about half of the interval.
func (p *patrol) pace(ctx context.Context) engine.Pace {
	bytes := float64(p.backend.state.Metrics().DiskSpaceUsage() + p.backend.logs.Metrics().DiskSpaceUsage())
	bytes += float64(engine.DataBytes(p.cfg.FS, p.backend.dir.HistoryDir()))
	rate := max(2*bytes/p.cfg.FileCheckInterval.Seconds(), minPatrolRate)
	var owed time.Duration
	return func(n int) error {
		p.bytesRead.Add(int64(n))
		if owed += time.Duration(float64(n) / rate * float64(time.Second)); owed >= minPatrolPause {
			p.sleep(ctx, owed)
			owed = 0
		}
		return ctx.Err()
	}
}

func (p *patrol) register(reg prometheus.Registerer) {
	auto := promauto.With(reg)
	value := func(n *atomic.Int64) func() float64 { return func() float64 { return float64(n.Load()) } }
	auto.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "pebbledash_member_damaged_databases", Help: "Databases of this member in which the last check of all files found damage.",
	}, value(&p.damaged))
	auto.NewCounterFunc(prometheus.CounterOpts{
		Name: "pebbledash_member_checked_bytes_total", Help: "Bytes that the checks of all files have read.",
	}, value(&p.bytesRead))
	auto.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "pebbledash_member_file_check_timestamp_seconds", Help: "Time at which the last check of all files ended; 0 before the first.",
	}, value(&p.finished))
}
