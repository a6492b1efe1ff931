package member

import (
	"cmp"
	"context"
	"errors"
	"fmt"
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

	// stateDamage is the last round's finding in the tables and blob files of the state, or nil.
	stateDamage atomic.Pointer[DamageError]
	// damaged is the number of databases in which the last round found damage.
	damaged atomic.Int64
	// bytesRead counts the bytes of all rounds.
	bytesRead atomic.Int64
	// finished is the Unix time at which the last round ended.
	finished atomic.Int64
}

func (p *patrol) loop(ctx context.Context) {
	interval := p.cfg.FileCheckInterval
	for pause := min(interval, patrolDelay); interval > 0 && p.wait(ctx, pause) == nil; {
		began := p.cfg.Clock.Now()
		err := p.round(ctx, p.pace(ctx))
		pause = max(interval-p.cfg.Clock.Since(began), minPatrolPause)
		if err != nil && ctx.Err() == nil {
			p.cfg.Logger.Warn("cannot check this member's files", "error", err)
			pause = min(pause, patrolDelay)
		}
	}
}

// wait pauses between rounds. If the state is damaged, it stops the member as soon as the others can repair it. Until
// then the member is of more use running: it stops anyway if a request needs the damaged block.
func (p *patrol) wait(ctx context.Context, pause time.Duration) error {
	damage := p.stateDamage.Load()
	if damage == nil || !p.cfg.AutoRepair {
		return p.await(ctx, nil, pause)
	}
	for began, logged := p.cfg.Clock.Now(), ""; ctx.Err() == nil && p.cfg.Clock.Since(began) < pause; {
		if err := p.checkDispensable(ctx); err == nil {
			p.fail(damage)
		} else if err.Error() != logged {
			logged = err.Error()
			p.cfg.Logger.Warn("the repair of a damaged file must wait", "error", err)
		}
		p.sleep(ctx, min(pause, reminderInterval))
	}
	return ctx.Err()
}

// checkDispensable returns an error unless the other voters can serve without this member, and repair it.
func (p *patrol) checkDispensable(ctx context.Context) error {
	dir, members, sound := p.backend.dir, p.membership.list(), 0
	for _, i := range members {
		if i.ID == p.id.MemberID || p.network.peers == nil || !p.network.peers.HasConnection(i.ID) {
			continue
		}
		if i.Replaces != 0 {
			return fmt.Errorf("member %s is being repaired", i.Name)
		}
		ctx, cancel := p.withRequestTimeout(ctx)
		if _, err := p.network.peers.Call(ctx, i.ID, methodIsSound, nil); err == nil && !i.IsLearner {
			sound++
		}
		cancel()
	}
	if sound <= len(voters(members))/2 {
		return errors.New("too few other members are up to date, and have found their own files intact")
	}
	left, _, known, err := engine.SpaceLeft(p.cfg.FS, dir.StateDir())
	if err == nil && known && int64(left) < engine.DataBytes(p.cfg.FS, dir.StateDir()) {
		return errors.New("the disk has no room for a second copy of the data: enlarge it, or stop the member and empty its data directory")
	}
	return nil
}

// serveIsSound answers methodIsSound.
func (h handler) serveIsSound(ctx context.Context) error {
	if p := h.m.patrol; p.stateDamage.Load() != nil || p.finished.Load() == 0 && p.cfg.FileCheckInterval > 0 {
		return errors.New("member: the files are not known to be intact")
	}
	_, err := h.m.ReadIndex(ctx)
	return err
}

// round reads every file once. It returns an error if it cannot tell whether they are damaged.
func (p *patrol) round(ctx context.Context, pace engine.Pace) error {
	dir := p.backend.dir
	if err := p.checkRestartable(pace); engine.IsDamage(err) && ctx.Err() == nil {
		// Further writes would not survive a restart. Flush, so that "salvage" needs nothing from a damaged log.
		if p.fail(err); p.backend.state.CheckManifest() != nil {
			return err
		}
		flushed, err := p.backend.state.AsyncFlush()
		return cmp.Or(err, p.await(context.WithoutCancel(ctx), flushed, abortTimeout))
	} else if err != nil {
		return err
	}
	damaged := int64(0)
	for _, db := range []string{dir.StateDir(), dir.HistoryDir(), p.cfg.FS.PathJoin(dir.HistoryDir(), auditName)} {
		if !dir.exists(db) {
			continue
		}
		err := engine.CheckFiles(p.cfg.FS, db, "", pace)
		damage := asDamage(err, p.cfg.Dir)
		switch {
		case ctx.Err() != nil, err != nil && damage == nil:
			return cmp.Or(ctx.Err(), err)
		case db == dir.StateDir():
			if p.stateDamage.Store(damage); damage != nil {
				damaged++
				p.cfg.Logger.Error("a file is damaged; this member stops when a request needs the file, or when the other members can repair it", "error", damage)
			}
		case damage != nil:
			damaged++
			p.cfg.Logger.Error("a file of the history is damaged; the next start begins a new history",
				"error", errors.Join(err, engine.MarkSuspect(p.cfg.FS, db)))
		}
	}
	p.damaged.Store(damaged)
	p.finished.Store(p.cfg.Clock.Now().Unix())
	return nil
}

// checkRestartable reads the files that only a start needs.
func (p *patrol) checkRestartable(pace engine.Pace) error {
	dir := p.backend.dir
	engine.DropCache(p.cfg.FS, p.cfg.Dir)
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
