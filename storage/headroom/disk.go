package headroom

import (
	"log/slog"
	"math"
	"sync"
	"time"

	"github.com/pebbledash/pebbledash/pkg/clock"
)

const (
	// PageBytes is the average overhead of a sync: the rest of its first and its last page.
	PageBytes = 4 << 10
	// OperationBytes is the largest write that cloud disks count as one operation.
	OperationBytes = 256 << 10
	// StepTime is how much of an allowance a writer should use up at once, though at least minStepBytes. Smaller steps waste
	// the disk, and a small write may wait for a whole step.
	StepTime     = 10 * time.Millisecond
	minStepBytes = 32 << 10
	// Lower limits than these are not believed. A disk that is slow below them has other trouble.
	minFoundBytes      = 500_000
	minFoundOperations = 100
	// maxPagesShare is the part of a limit that the pages of syncs may take.
	maxPagesShare = 0.25
	// The log waits for minSyncDelay or more, because timers are no finer. It waits for at most maxSyncDelay, because a queue
	// would be no worse.
	minSyncDelay = time.Millisecond
	maxSyncDelay = 20 * time.Millisecond
	// The tables' share is kept free for tablesMemory after a portion has waited.
	tablesMemory = 200 * time.Millisecond
	// New limits are dropped if slow syncs outnumber quick ones by maxExcessSlow. The flood leaves fewer behind.
	maxExcessSlow = 4
	// They are also dropped if a sync is slow although the writers get only minTrialUse of the bytes.
	minTrialUse = 0.68
	// A limit has failed if the disk is full below it within trialTime. It may have been measured too high, so the new rate
	// gets maxFailures further trials. After that the next limit is taken after a delay, which doubles.
	maxFailures   = 1
	trialTime     = 2 * time.Second
	minRetryDelay = 2 * time.Second
	maxRetryDelay = 16 * time.Second
	// foundMemory is how long new readings are compared with the last limit. It outlasts those delays.
	foundMemory = 2 * maxRetryDelay
	logInterval = time.Minute
)

// Config configures a [Disk]. All fields are required.
type Config struct {
	// Name is "data" or "wal".
	Name   string
	Limits Limits
	Clock  clock.Clock
	Logger *slog.Logger
	// ProcessorWait is [ProcessorWait], except in tests. It is called only while writes are slow.
	ProcessorWait func() time.Duration
}

// Disk holds the limits and the allowance of one device.
type Disk struct {
	cfg Config
	// turn is held by the table that waits for the allowance. The others queue for it in order.
	turn chan struct{}

	mu                sync.Mutex // guards the fields below. No other lock is taken while it is held
	bytes, operations limit
	finder            finder
	// foundAt is when the limits were last measured, and loggedAt when that was last logged.
	foundAt, loggedAt time.Time
	// foundBytesPerSecond is the rate of bytes that was measured then. It stays when the limits are dropped.
	foundBytesPerSecond float64
	// numFailures counts the limits in a row that have failed.
	numFailures int
	// numExcessSlow is the number of slow syncs since foundAt, less that of quick ones.
	numExcessSlow int
	// retryAt ends the delay after a limit has failed, and retryDelay is the length of that delay.
	retryAt    time.Time
	retryDelay time.Duration
	// syncedAt is when the last sync began.
	syncedAt time.Time
	// isUnneeded is set by SetNeeded.
	isUnneeded bool
	// tablesWaitUntil is the end of the last wait of a table, and tablesShare is that table's share.
	tablesWaitUntil time.Time
	tablesShare     float64
	written         work
}

// New returns a Disk that knows the limits of cfg.
func New(cfg Config) *Disk {
	d := &Disk{cfg: cfg, turn: make(chan struct{}, 1), finder: finder{processorWait: cfg.ProcessorWait}}
	d.bytes.minPerSecond = minFoundBytes
	d.bytes.isTight = true
	d.operations.minPerSecond = minFoundOperations
	for l, given := range map[*limit]int64{&d.bytes: cfg.Limits.BytesPerSecond, &d.operations: cfg.Limits.OperationsPerSecond} {
		l.perSecond = float64(given)
		l.isGiven = given > 0 || cfg.Limits.IsNone
	}
	return d
}

// SetNeeded tells the Disk whether anybody gains from its headroom. While nobody does, it only measures.
func (d *Disk) SetNeeded(isNeeded bool) {
	if d == nil {
		return
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.isUnneeded = !isNeeded
}

// NotePause is called when the writers have waited for something other than this disk. The running measurement would take
// their rate for the disk's, so it is dropped.
func (d *Disk) NotePause() {
	if d == nil {
		return
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.finder.queue = queue{}
}

// LogAllowance returns the bytes that the raft log should write in a second at most, and the limit from which that follows.
// Both are 0 if no limit applies.
func (d *Disk) LogAllowance(now time.Time) (allowance, limit float64) {
	if d == nil {
		return 0, 0
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.bytes.perSecond == 0 {
		return 0, 0
	}
	allowance = d.bytes.advance(now)
	if d.bytes.isReleased {
		return 0, 0
	}
	if now.Sub(d.tablesWaitUntil) < tablesMemory {
		allowance *= 1 - d.tablesShare
	}
	return allowance, d.bytes.perSecond
}

// EntryBytes returns how much a heavy resource should add to the raft log at once, given the log's allowance and
// the time that an entry takes without load. If that is long, small entries could not use up the allowance.
func EntryBytes(allowance float64, delay time.Duration) float64 {
	return max(allowance*max(StepTime, 2*delay).Seconds(), minStepBytes)
}

// SyncInterval returns the least time between two syncs at a limit of bytes. Each sync writes a page besides its data, and
// on a thin disk the syncs of small writes would leave nothing for the others.
func SyncInterval(bytesPerSecond float64) time.Duration {
	return time.Duration(PageBytes / (maxPagesShare * bytesPerSecond) * float64(time.Second))
}

// SyncDelay returns how long the raft log should wait before its next sync.
func (d *Disk) SyncDelay() (delay time.Duration) {
	if d == nil {
		return 0
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if !d.hasLimitLocked() {
		return 0
	}
	now := d.cfg.Clock.Now()
	if d.operations.advance(now) > 0 && !d.operations.isReleased {
		delay = max(delay, d.operations.all.Wait())
	}
	if d.bytes.advance(now) > 0 && !d.bytes.isReleased {
		delay = max(delay, SyncInterval(d.bytes.perSecond)-now.Sub(d.syncedAt))
	}
	if delay < minSyncDelay {
		return 0
	}
	return min(delay, maxSyncDelay)
}

// logWork returns the work of appending data to the raft log: its writes, and a flush.
func logWork(bytes int) work {
	return work{bytes: float64(bytes + PageBytes), operations: float64(2 + bytes/OperationBytes)}
}

// BeginSync is called before the raft log appends and syncs the given bytes.
func (d *Disk) BeginSync(bytes int, now time.Time) {
	if d == nil {
		return
	}
	w := logWork(bytes)
	d.mu.Lock()
	defer d.mu.Unlock()
	d.syncedAt = now
	d.bytes.spend(w.bytes, now)
	d.operations.spend(w.operations, now)
}

// EndSync is called when that sync has ended.
func (d *Disk) EndSync(bytes int, began, ended time.Time) {
	if d == nil {
		return
	}
	d.mu.Lock()
	d.finder.noteSync(ended.Sub(began), ended)
	d.tryLocked(began, ended)
	d.mu.Unlock()
	d.noteWrite(logWork(bytes), began, ended)
}

// tryLocked drops new limits at once if most syncs stay slow below them. On a disk that charges for each sync, smaller
// entries gain nothing, and cost the writers much of their rate.
func (d *Disk) tryLocked(began, ended time.Time) {
	since := began.Sub(d.foundAt)
	if since < 0 || since > 2*drainTime || d.isUnneeded || (!d.bytes.isFound() && !d.operations.isFound()) {
		return
	}
	if !d.finder.isSlow(ended.Sub(began)) {
		d.numExcessSlow--
		return
	}
	d.numExcessSlow++
	isStarved := !d.operations.isFound() && d.bytes.use < minTrialUse*d.bytes.perSecond
	if d.numExcessSlow >= maxExcessSlow || isStarved {
		d.backOffLocked(ended)
	}
}

// backOffLocked drops the found limits, and takes no new ones for a while.
func (d *Disk) backOffLocked(now time.Time) {
	if now.Sub(d.retryAt) > maxRetryDelay {
		d.retryDelay = 0
	}
	d.retryDelay = min(max(2*d.retryDelay, minRetryDelay), maxRetryDelay)
	d.retryAt = now.Add(d.retryDelay)
	d.bytes.set(0, now, 0)
	d.operations.set(0, now, 0)
}

// HasLimit reports whether tables wait for an allowance.
func (d *Disk) HasLimit() bool {
	if d == nil {
		return false
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.hasLimitLocked()
}

func (d *Disk) hasLimitLocked() bool {
	return d.bytes.perSecond+d.operations.perSecond > 0 && !d.isUnneeded
}

// StepBytes returns the size of a table's next portion, or 0 if the limit of bytes is unknown.
func (d *Disk) StepBytes() int64 {
	if d == nil {
		return 0
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.bytes.perSecond == 0 || d.isUnneeded {
		return 0
	}
	bytes := d.bytes.perSecond * StepTime.Seconds()
	if d.operations.perSecond > 0 {
		// Leave most operations to the log.
		bytes = max(bytes, min(d.bytes.perSecond/(d.operations.perSecond*urgentShare), OperationBytes))
	}
	return max(int64(bytes)/PageBytes*PageBytes, minStepBytes)
}

// WritePortion waits for the allowance, and then calls write, which hands the given bytes of a table to the disk.
// Unless it is urgent, the portion yields to the raft log almost entirely.
func (d *Disk) WritePortion(bytes int64, isUrgent bool, write func() error) error {
	if d == nil {
		return write()
	}
	w := work{bytes: float64(bytes), operations: math.Ceil(float64(bytes) / OperationBytes)}
	share := idleShare
	if isUrgent {
		share = urgentShare
	}
	d.turn <- struct{}{}
	for wait := d.tryPortion(w, share); wait > 0; wait = d.tryPortion(w, share) {
		<-d.cfg.Clock.After(wait)
	}
	<-d.turn
	began := d.cfg.Clock.Now()
	err := write()
	d.noteWrite(w, began, d.cfg.Clock.Now())
	return err
}

// tryPortion spends the work of a portion, or else returns the time to wait.
func (d *Disk) tryPortion(w work, share float64) time.Duration {
	now := d.cfg.Clock.Now()
	d.mu.Lock()
	defer d.mu.Unlock()
	d.bytes.advance(now)
	d.operations.advance(now)
	if wait := max(d.bytes.tableWait(), d.operations.tableWait()); wait > 0 && !d.isUnneeded {
		d.tablesWaitUntil = now.Add(wait)
		d.tablesShare = share
		return wait
	}
	d.bytes.spendTable(w.bytes, share, now)
	d.operations.spendTable(w.operations, share, now)
	return 0
}

// noteWrite takes a finished write.
func (d *Disk) noteWrite(w work, began, now time.Time) {
	d.mu.Lock()
	d.written.add(w)
	hasQueue, r := d.finder.noteWrite(w, began, now)
	shouldLog := hasQueue && d.noteQueueLocked(r, now) && now.Sub(d.loggedAt) > logInterval
	if shouldLog {
		d.loggedAt = now
	}
	d.mu.Unlock()
	if shouldLog {
		d.cfg.Logger.Info("the disk is at its limit; keeping it just below, so that small writes stay quick",
			"disk", d.cfg.Name, "bytes_per_second", int64(r.rate.bytes), "operations_per_second", int64(r.rate.operations))
	}
}

// noteQueueLocked takes the finder's reading, and reports whether its rate has become a limit.
func (d *Disk) noteQueueLocked(r reading, now time.Time) bool {
	d.bytes.yieldTo(&d.operations, now)
	d.operations.yieldTo(&d.bytes, now)
	isExplained := d.bytes.confirm(r.rate.bytes, now) || d.operations.confirm(r.rate.operations, now)
	isFound := r.isFull && !isExplained && d.noteFullLocked(r, now)
	d.bytes.noteQueue(now)
	d.operations.noteQueue(now)
	if d.bytes.heldAt.Equal(now) || d.operations.heldAt.Equal(now) {
		d.finder.restart(now) // No rate must mix a probe with what follows.
	}
	return isFound
}

// noteFullLocked takes the reading of the full disk, and reports whether its rate has become a limit.
func (d *Disk) noteFullLocked(r reading, now time.Time) bool {
	if now.Before(d.retryAt) {
		return false
	}
	if !d.isUnneeded && now.Sub(d.foundAt) < trialTime {
		d.numFailures++
	} else {
		d.numFailures = 0
	}
	if d.numFailures > maxFailures || d.isHeldBackLocked(r, now) {
		d.backOffLocked(now)
		return false
	}
	// A full disk does not tell which limit it has met, so take both. A wrong one of operations delays small writes, so
	// probe that first.
	d.operations.set(r.rate.operations, now, drainTime)
	pause := 2 * drainTime
	if d.operations.isFound() {
		pause += probeTime
	}
	d.bytes.set(r.rate.bytes, now, pause)
	if !d.bytes.isFound() && !d.operations.isFound() {
		return false
	}
	d.foundAt = now
	d.foundBytesPerSecond = r.rate.bytes
	d.numExcessSlow = 0
	return true
}

// isHeldBackLocked reports whether the slow writes have kept up with a recent limit, although their rate is below it. They
// are then merely large, and their rate is that of an allowance, perhaps another member's. No limit makes them quick.
func (d *Disk) isHeldBackLocked(r reading, now time.Time) bool {
	if d.isUnneeded || now.Sub(d.foundAt) >= foundMemory {
		return false
	}
	last := d.foundBytesPerSecond
	return r.rate.bytes < holdFactor*last && r.slowBytesPerSecond > calmFactor*last
}
