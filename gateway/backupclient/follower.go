package backupclient

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pebbledash/pebbledash/gateway/dial"
	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/backup"
	"github.com/pebbledash/pebbledash/storage/member"
)

const (
	// maxBackoff bounds the pause after a failed backup.
	maxBackoff = time.Minute
	// minIntervalsBetweenBackups is the minimum time from the start of a successful backup to the start of an
	// unscheduled one, in units of FollowConfig.Interval. An unscheduled backup is needed when a compaction discards
	// changes that were not copied yet. Scheduled backups are not delayed.
	minIntervalsBetweenBackups = 5
	// maxMissedIntervals is the lag, in units of FollowConfig.Interval, beyond which a Follower is not ready. It gets
	// another headTimeout, to replace a member that hangs.
	maxMissedIntervals = 3
)

// FollowConfig configures a Follower.
type FollowConfig struct {
	// Dial is called for each connection, so that it can reload certificates that have changed.
	Dial       func() (dial.Config, error)
	Repository backup.Config
	// Interval is how often new changes are stored in the repository, as a [backup.Segment].
	Interval time.Duration
	// IncrementalEvery is the time between scheduled backups. They are incremental unless a full backup is needed.
	IncrementalEvery time.Duration
	// FullEvery is the time between full backups.
	FullEvery time.Duration
	// Retention is applied after each backup. The zero value keeps everything. Its fields and OtherLines may be
	// [backup.Unstated].
	Retention backup.Retention
	// OtherLines is [backup.PruneOptions.OtherLines].
	OtherLines time.Duration
	// MaxReuseAge is [backup.Creation.MaxReuseAge]. Its default is at least FullEvery.
	MaxReuseAge time.Duration
	// RehearseEvery is the time between trial restores. Zero turns them off.
	RehearseEvery time.Duration
	// ScratchDir has room for a trial restore. It defaults to $TMPDIR.
	ScratchDir string

	Clock      clock.Clock
	Logger     *slog.Logger
	Registerer prometheus.Registerer
}

// Follower backs up a cluster continuously. It takes periodic backups, and stores the newest changes as a segment every
// few seconds. The two tasks run on separate goroutines, so a long backup does not delay the segments.
type Follower struct {
	cfg     FollowConfig
	metrics *metrics
	// backupNeeded signals that a backup is needed at once.
	backupNeeded chan struct{}
	// backupAdded wakes the rehearser.
	backupAdded chan struct{}
	startedAt   time.Time

	// Only Run's goroutine uses the next four fields.

	// line is the line of the last backup that has begun, or "".
	line string
	// fullAt is when this process's last successful full backup began.
	fullAt time.Time
	// failed is the last attempt at a backup, if it has failed.
	failed *backup.Creation
	// firstEndpoint counts the failed backups, so that each attempt begins with another member.
	firstEndpoint int

	mu sync.Mutex // guards the fields below; no other lock is taken while it is held
	// next is where the next segment starts. If it is nil, no segments are stored until a backup begins.
	next *position
	// restorable is true if a completed backup and the segments after it cover every revision up to Follower.next.
	restorable bool
	// baseID is the ID of a backup that the segments build on. It is valid while restorable is true.
	baseID string
	// end is the revision and time of the newest backup or segment in the current line.
	end backup.Point
	// coveredAt is the last time at which the repository was fully up to date. It has a monotonic clock reading.
	coveredAt time.Time
	// sourceLag is how far the member was behind its source when it was last asked, if it is a mirror.
	sourceLag time.Duration
	// backedUpAt is when the last backup began, or when the mirror that sent it was last in step. It has a monotonic clock reading.
	backedUpAt time.Time
	// caughtUp is set when this process first brings the repository up to date.
	caughtUp bool
	// rehearsedAt is the time of the current line's last successful rehearsal, or zero.
	rehearsedAt time.Time
	// damagedAt is when a rehearsal last found data that cannot be restored, or zero.
	damagedAt time.Time
	// hasVerdict is set once this process has rehearsed, or has found that no rehearsal is due.
	hasVerdict bool
}

// position identifies a revision of the cluster, together with the [backup.Line] that contains the revision.
type position struct {
	line string
	mark backup.Mark
}

// NewFollower returns a Follower, and registers its metrics.
func NewFollower(cfg FollowConfig) *Follower {
	now := cfg.Clock.Now()
	f := &Follower{
		cfg: cfg, backupNeeded: make(chan struct{}, 1), backupAdded: make(chan struct{}, 1),
		startedAt: now, coveredAt: now, backedUpAt: now,
	}
	f.metrics = newMetrics(f)
	return f
}

// HasCaughtUp reports whether the repository has caught up with the cluster at least once since f started.
func (f *Follower) HasCaughtUp() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.caughtUp
}

// CheckReady returns an error unless a recent moment of the cluster can be restored from the repository. It judges only by
// successes, so it covers every cause, including calls that hang.
func (f *Follower) CheckReady() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	maxLag := maxMissedIntervals*f.cfg.Interval + headTimeout
	switch lag := f.cfg.Clock.Since(f.coveredAt); {
	case !f.caughtUp:
		return errors.New("the repository has not caught up with the cluster yet")
	case !f.restorable:
		return errors.New("the newest changes cannot be restored until a new backup is complete; the log has the reason")
	case f.damagedAt.After(f.fullAt):
		return errors.New("a rehearsal has failed, and the next full backup is not complete yet; the log has the reason")
	case lag > maxLag && f.sourceLag > member.MaxSightingAge:
		return fmt.Errorf(`the member is a copy that was last in step with its source %v ago; see "pebbledash mirror status"`, lag.Round(time.Second))
	case lag > maxLag:
		return fmt.Errorf("the repository was last up to date %v ago; check the log, the members and the repository", lag.Round(time.Second))
	}
	return nil
}

// Run copies the cluster's changes to the repository until ctx ends. It retries all failures, and returns an error
// only if the repository does not match the configuration.
func (f *Follower) Run(ctx context.Context) error {
	var repository *backup.Repository
	var untilNextBackup time.Duration
	for pause := f.cfg.Interval; ; pause = min(2*pause, maxBackoff) {
		var err error
		if repository, err = backup.OpenOrCreate(ctx, f.cfg.Repository); err == nil {
			untilNextBackup, err = f.resume(ctx, repository)
		}
		if err == nil {
			break
		}
		if _, ok := errors.AsType[backup.MismatchError](err); ok {
			return err
		}
		f.reportFailure(ctx, taskBackup, err)
		if !f.sleep(ctx, pause, nil) {
			return nil
		}
	}
	var tasks sync.WaitGroup
	defer tasks.Wait()
	tasks.Go(func() { (&segmenter{Follower: f, repository: repository}).run(ctx) })
	if f.cfg.RehearseEvery > 0 {
		tasks.Go(func() { (&rehearser{Follower: f, repository: repository}).run(ctx) })
	}
	for pause := f.cfg.Interval; f.sleep(ctx, untilNextBackup, f.backupNeeded); {
		began := f.cfg.Clock.Now()
		err := f.backUp(ctx, began)
		if err == nil {
			untilNextBackup = f.cfg.IncrementalEvery - f.cfg.Clock.Since(began)
			pause = f.cfg.Interval
		} else {
			f.reportFailure(ctx, taskBackup, err)
			untilNextBackup, pause = pause, min(2*pause, maxBackoff)
		}
		// After a failed backup, prune only if the disk is full. Pruning would delete the files written so far, and we
		// want the next attempt to reuse them.
		if err == nil || errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) {
			f.prune(ctx, repository, untilNextBackup)
		}
		if err == nil {
			f.sleep(ctx, min(f.cfg.IncrementalEvery, minIntervalsBetweenBackups*f.cfg.Interval)-f.cfg.Clock.Since(began), nil)
			untilNextBackup = f.cfg.IncrementalEvery - f.cfg.Clock.Since(began)
		}
	}
	return nil
}

// sleep waits until d has passed or a signal arrives on the wake channel. It returns false if ctx has ended.
func (f *Follower) sleep(ctx context.Context, d time.Duration, wake <-chan struct{}) bool {
	timer := f.cfg.Clock.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C():
	case <-wake:
	case <-ctx.Done():
	}
	return ctx.Err() == nil
}

// sleepUnlessBackupNeeded waits until d has passed. It returns false at once if ctx ends or a backup is needed.
func (f *Follower) sleepUnlessBackupNeeded(ctx context.Context, d time.Duration) bool {
	timer := f.cfg.Clock.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C():
		return true
	case <-f.backupNeeded:
		f.requestBackup() // Leave the signal for Run.
	case <-ctx.Done():
	}
	return false
}

// requestBackup asks Run for a backup at once. It does not block.
func (f *Follower) requestBackup() { signal(f.backupNeeded) }

func signal(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// dialConfig returns the configuration for a connection that tries the nth endpoint first, modulo their number.
func (f *Follower) dialConfig(n int) (dial.Config, error) {
	cfg, err := f.cfg.Dial()
	n %= max(len(cfg.Endpoints), 1)
	cfg.Endpoints = slices.Concat(cfg.Endpoints[n:], cfg.Endpoints[:n])
	return cfg, err
}

// resume continues from the repository's last revision. It returns the time until the next backup is due.
func (f *Follower) resume(ctx context.Context, r *backup.Repository) (time.Duration, error) {
	c, err := r.Catalog(ctx)
	if err != nil || len(c.Backups) == 0 {
		return 0, err
	}
	cfg, err := f.cfg.Dial()
	if err != nil {
		return 0, err
	}
	newest, err := LastBackup(ctx, cfg, r, c)
	if err != nil || newest.Line == "" || hasCorruptAlarm(newest) {
		return 0, err
	}
	tip, damage, err := r.Tip(ctx, newest.Line, newest)
	if err != nil {
		return 0, err
	}
	for _, err := range damage {
		f.cfg.Logger.Warn("a backup segment is damaged; taking a new backup", "error", err)
	}
	spans := c.Lines[slices.IndexFunc(c.Lines, func(l *backup.Line) bool { return l.Name == newest.Line })].Spans()
	end := spans[len(spans)-1].To
	f.cfg.Logger.Info("resuming from the last stored revision", "line", newest.Line, "revision", tip.Revision)

	f.mu.Lock()
	defer f.mu.Unlock()
	// Initialize coveredAt and backedUpAt from the times stored in the repository, so that a restart does not reset the
	// reported lag.
	now := f.cfg.Clock.Now()
	f.coveredAt = now.Add(-max(now.Sub(end.Time), 0))
	age := max(now.Sub(newest.Time), 0)
	f.backedUpAt = now.Add(-age - newest.Lag.Behind)
	f.next = &position{newest.Line, tip}
	f.baseID = newest.ID
	f.end = end
	// Check for damage even if the revisions match. A damaged segment makes a restore fail, whether or not the segment
	// contains a new revision.
	f.restorable = end.Revision == tip.Revision && len(damage) == 0
	// After a rotation of the key, a full backup is due.
	if !f.restorable || newest.KeyID != f.cfg.Repository.Key.ID() {
		return 0, nil
	}
	return f.cfg.IncrementalEvery - age, nil
}

// backUp adds a backup.
func (f *Follower) backUp(ctx context.Context, began time.Time) (err error) {
	from, err := f.dialConfig(f.firstEndpoint)
	if err != nil {
		return err
	}
	// Open the repository again, because an operator may have emptied it.
	r, err := backup.OpenOrCreate(ctx, f.cfg.Repository)
	if err != nil {
		return err
	}
	to, err := r.Create(ctx)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, to.Close()) }()
	m, err := f.runBackup(ctx, from, to)
	if err != nil {
		return err
	}
	if m.Kind() == backup.KindFull {
		f.fullAt = began
	}
	f.metrics.recordAdded(m.Kind(), m.NewBytes)
	f.cfg.Logger.Info("added a backup", "id", m.ID, "kind", m.Kind(), "line", m.Line, "revision", m.Revision,
		"new_bytes", m.NewBytes, "unconfirmed", m.Unconfirmed, "behind", m.Lag.Behind, "has_hash", m.Hash != nil, "took", f.cfg.Clock.Since(began))

	f.mu.Lock()
	defer f.mu.Unlock()
	f.restorable = f.next != nil
	f.baseID = m.ID
	f.backedUpAt = began.Add(-m.Lag.Behind)
	// Unconfirmed means that the backup may be stale, for example because the member had no quorum.
	if !m.Unconfirmed {
		f.markCaughtUpLocked(began, m.Lag)
	}
	f.extendLocked(m.Point())
	if f.damagedAt.After(f.fullAt) {
		f.requestBackup() // A rehearsal has failed meanwhile, and onBackupBegin may have dropped its request.
	}
	signal(f.backupAdded)
	return nil
}

// runBackup calls [Run] with the Follower's settings.
func (f *Follower) runBackup(ctx context.Context, from dial.Config, to *backup.Creation) (*backup.Manifest, error) {
	// Full backups and rehearsals read the stored files, so the incremental backups between them need not.
	to.Interval = f.cfg.IncrementalEvery
	to.Quick = true
	to.Policy = f.policy()
	to.MaxReuseAge = cmp.Or(f.cfg.MaxReuseAge, max(backup.DefaultMaxReuseAge, f.cfg.FullEvery))
	if f.failed != nil {
		to.Resume(f.failed)
	}
	f.mu.Lock()
	opts := Options{Full: f.damagedAt.After(f.fullAt), onBegin: f.onBackupBegin, fullEvery: f.cfg.FullEvery}
	f.mu.Unlock()
	m, err := Run(ctx, from, to, opts)
	for _, err := range to.Damage {
		f.cfg.Logger.Warn("a stored file is unusable, so older backups may be incomplete", "error", err)
	}
	f.failed = nil
	if err != nil {
		f.failed = to
		f.firstEndpoint++
	}
	return m, err
}

// onBackupBegin is called when a backup begins. It makes the Follower store further changes as a continuation of that
// backup.
func (f *Follower) onBackupBegin(line string, mark backup.Mark) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.line = line
	// Start copying changes without waiting for the backup to finish. A backup can take long, and the cluster might
	// compact the changes in the meantime.
	if f.next == nil || f.next.line != line {
		f.next = &position{line, mark}
		f.restorable = false
		f.end = backup.Point{}
	}
	select {
	case <-f.backupNeeded:
	default:
	}
}

// extendLocked advances f.end, the newest backed-up point, to p. It never moves f.end backwards.
func (f *Follower) extendLocked(p backup.Point) {
	if p.Compare(f.end) > 0 {
		f.end = p
	}
}

// markCaughtUpLocked notes that the repository has all that the member had when it was asked.
func (f *Follower) markCaughtUpLocked(asked time.Time, lag backup.Lag) {
	// Until now, coveredAt may have been this process's start.
	if t := asked.Add(-lag.Behind); t.After(f.coveredAt) || !f.caughtUp {
		f.coveredAt = t
	}
	f.caughtUp = true
	f.sourceLag = lag.Behind
}

// prune applies the retention rule. If the repository is in use, for example by another Follower's backup, prune
// retries until the next backup is due. Each call adds at most one failure to the metrics.
func (f *Follower) prune(ctx context.Context, r *backup.Repository, untilNextBackup time.Duration) {
	policy, err := r.Complete(ctx, *f.policy(), f.line)
	if err != nil {
		f.reportFailure(ctx, taskPrune, err)
		return
	}
	if policy.Retention == (backup.Retention{}) {
		return
	}
	// An earlier process may have kept the older backups because its rehearsals failed.
	began := f.cfg.Clock.Now()
	for f.awaitsVerdict() {
		if f.cfg.Clock.Since(began)+f.cfg.Interval >= untilNextBackup || !f.sleepUnlessBackupNeeded(ctx, f.cfg.Interval) {
			return
		}
	}
	f.mu.Lock()
	isSuspect := f.damagedAt.After(f.rehearsedAt)
	f.mu.Unlock()
	if isSuspect {
		f.reportFailure(ctx, taskPrune, errors.New("the older backups are kept until a rehearsal succeeds"))
		return
	}
	opts := backup.PruneOptions{Retention: policy.Retention, OtherLines: policy.OtherLines, Line: f.line}
	p, err := r.PruneWith(ctx, opts)
	for pause := f.cfg.Interval; errors.Is(err, backup.ErrInUse); pause *= 2 {
		if f.cfg.Clock.Since(began)+pause >= untilNextBackup || !f.sleepUnlessBackupNeeded(ctx, pause) {
			break
		}
		p, err = r.PruneWith(ctx, opts)
	}
	switch {
	case errors.Is(err, backup.ErrInUse):
		f.metrics.failures.WithLabelValues(taskPrune).Inc()
		f.cfg.Logger.Info("cannot prune the repository now; will try again after the next backup", "error", err)
	case err != nil:
		f.reportFailure(ctx, taskPrune, err)
	case p.Files > 0 || len(p.Removed) > 0:
		f.cfg.Logger.Info("pruned the repository", "backups", len(p.Removed), "files", p.Files, "bytes", p.Bytes,
			"keep", fmt.Sprintf("%+v", policy.Retention))
	}
}

func (f *Follower) policy() *backup.Policy {
	return &backup.Policy{Retention: f.cfg.Retention, OtherLines: f.cfg.OtherLines}
}

func (f *Follower) reportFailure(ctx context.Context, task string, err error) {
	if ctx.Err() == nil {
		f.metrics.failures.WithLabelValues(task).Inc()
		f.cfg.Logger.Warn("a task failed; will try again", "task", task, "error", err)
	}
}
