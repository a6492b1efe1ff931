package group

import (
	"math"
	"sync"
	"time"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

const (
	// minBudgetBytes is the least budget. A group may always have one request in flight, whatever its size.
	minBudgetBytes = 16 << 10
	// minBytesPerSecond is the rate that the budget allows in a slow cluster. Requests would otherwise time out while
	// the budget grows.
	minBytesPerSecond = 1 << 20
	// slowDelay is the delay from which requests cannot afford to wait for a measurement.
	slowDelay = 500 * time.Millisecond
	// An entry may take delayFactor times as long as it would without load, and at least minTargetDelay.
	delayFactor    = 3
	minTargetDelay = 4 * time.Millisecond
	// remeasureDelays is the age, in target delays, at which the delay without load is measured again.
	remeasureDelays = 32
	// maxOutliers is the number of long delays in a row that do not yet mean that the cluster has become slower.
	maxOutliers = 2
	// minRateWindow is the least time over which the throughput is averaged. It exceeds the periods of common throttles.
	minRateWindow = 200 * time.Millisecond
	// activeTimeout is how long a resource is protected after its last write. A kubelet renews its lease every 10 s.
	activeTimeout = 15 * time.Second
)

// Pacer makes the group that overloads the disks, the links or the processors wait, so that the other groups do not.
// Within that group, [fairOrder] passes the waiting on to the resource that causes it.
//
// A write that has its revision delays the watches of all groups, so the waiting must happen before evaluation. The
// Pacer gives each group the same budget of bytes in flight. It shrinks the budget while entries take much longer than
// they do without load, and raises it otherwise. So it needs to know neither the scarce resource nor its capacity, and
// a cluster that is merely slow or far apart is not held back.
//
// The groups of a member share one Pacer. A nil Pacer sets no limit.
type Pacer struct {
	clock clock.Clock

	mu          sync.Mutex // guards the fields below. No other lock is taken while it is held
	budgetBytes int
	// baseDelay estimates the time from evaluating an entry to applying it, without load.
	baseDelay time.Duration
	// numOutliers counts the latest samples of baseDelay that were above the target delay.
	numOutliers int
	// isSettling is set while baseDelay catches up with a cluster that has become slower.
	isSettling bool
	// lastDelay is the delay of the last entry.
	lastDelay time.Duration
	// loadedSince is the start of the first loading entry since baseDelay was measured, or zero.
	loadedSince time.Time
	// recentBytes is the size of the entries applied up to lastApplied, with weights that decay with their age.
	recentBytes float64
	lastApplied time.Time
	// numLoading counts the loading entries in flight.
	numLoading int
	// numEverLoading counts all loading entries.
	numEverLoading uint64
	// lastFlow has written last, in lastGroup at lastWrite. lastOtherWrite is the last write of any other flow or group.
	lastFlow                  Flow
	lastGroup                 mvcc.GroupID
	lastWrite, lastOtherWrite time.Time
}

// flight describes an entry between its evaluation and its application.
type flight struct {
	began time.Time
	// bytes is the size of the entry's requests.
	bytes int
	// flow is the flow of the last request. isMixed is set if the entry has other flows too.
	flow    Flow
	isMixed bool
	// isLoading is set if the entry would not have fit into the least budget.
	isLoading bool
	// isLimited is set if the group had used at least half of its budget.
	isLimited bool
	// numEndedBefore counts the loading entries of all groups that had ended when this entry began.
	numEndedBefore uint64
}

// NewPacer returns a Pacer for the groups of one member.
func NewPacer(c clock.Clock) *Pacer { return &Pacer{clock: c, budgetBytes: 4 * minBudgetBytes} }

func (p *Pacer) targetDelayLocked() time.Duration {
	return max(delayFactor*p.baseDelay, minTargetDelay)
}

// budget returns the bytes that a group may have in flight, and the current time.
func (p *Pacer) budget(g mvcc.GroupID) (bytes int, now time.Time) {
	if p == nil {
		return math.MaxInt, now
	}
	now = p.clock.Now()
	p.mu.Lock()
	defer p.mu.Unlock()
	switch {
	case g == p.lastGroup && now.Sub(p.lastOtherWrite) > activeTimeout:
		return math.MaxInt, now
	case p.lastDelay >= slowDelay:
		return max(p.budgetBytes, bytesAtMinRate(p.lastDelay)), now
	case p.isSettling, !p.loadedSince.IsZero() && now.Sub(p.loadedSince) > remeasureDelays*p.targetDelayLocked():
		return minBudgetBytes, now
	}
	return max(p.budgetBytes, bytesAtMinRate(p.baseDelay)), now
}

func bytesAtMinRate(d time.Duration) int {
	return int(min(d.Seconds()*minBytesPerSecond, maxInflightBytes))
}

// begin is called when a group proposes an entry.
func (p *Pacer) begin(g mvcc.GroupID, f *flight) {
	if p == nil {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if g != p.lastGroup || f.flow != p.lastFlow {
		p.lastGroup, p.lastFlow, p.lastOtherWrite = g, f.flow, p.lastWrite
	}
	if f.isMixed {
		p.lastOtherWrite = f.began
	}
	p.lastWrite = f.began
	if f.isLoading {
		p.numEverLoading++
		if p.numLoading++; p.loadedSince.IsZero() {
			p.loadedSince = f.began
		}
	}
	f.numEndedBefore = p.numEverLoading - uint64(p.numLoading)
}

// end is called when an entry is applied, or when its epoch has ended.
func (p *Pacer) end(f flight, isApplied bool) {
	if p == nil {
		return
	}
	delay := max(p.clock.Since(f.began), 1)
	p.mu.Lock()
	defer p.mu.Unlock()
	if f.isLoading {
		p.numLoading--
	}
	if !isApplied {
		return
	}
	p.lastDelay = delay
	// A loading entry that began later counts too, because the two may have shared a sync.
	isUnloaded := f.numEndedBefore == p.numEverLoading
	if isUnloaded || f.isLoading && delay < p.baseDelay {
		p.measureLocked(delay)
	}
	if isUnloaded {
		// Go on measuring until baseDelay has come near, or the budget would stay small in a cluster that has become slow.
		if p.isSettling = (p.isSettling || p.numOutliers > maxOutliers) && delay > p.baseDelay*3/2; p.numOutliers == 0 {
			p.loadedSince = time.Time{}
		}
	}
	sustainedBytes := p.noteAppliedLocked(f.bytes, f.began.Add(delay))
	// Each entry changes the budget by a share of its own size. So one budget's worth of entries at most doubles or
	// halves it.
	change := min(max(float64(p.targetDelayLocked())/float64(delay)-1, -0.5), 1)
	if change > 0 && f.isLimited || change < 0 && f.isLoading {
		p.budgetBytes = max(min(p.budgetBytes+int(change*float64(f.bytes)), sustainedBytes, maxInflightBytes), minBudgetBytes)
	}
}

// measureLocked adds a sample to baseDelay. Even an entry without load can wait for the flushes that a storm has caused,
// so single outliers count for little.
func (p *Pacer) measureLocked(delay time.Duration) {
	if p.numOutliers++; delay <= p.targetDelayLocked() {
		p.numOutliers = 0
	}
	if p.numOutliers <= maxOutliers && p.baseDelay > 0 {
		delay = min(delay, 2*p.baseDelay)
	}
	p.baseDelay += (delay - p.baseDelay) / 4
}

// noteAppliedLocked returns twice the bytes that have lately been applied per target delay. A throttled disk or link is
// very fast until its allowance is used up, so the delays alone would let the budget grow far too large.
func (p *Pacer) noteAppliedLocked(bytes int, now time.Time) int {
	target := p.targetDelayLocked()
	window := max(minRateWindow, target).Seconds()
	p.recentBytes = p.recentBytes*math.Exp(-max(now.Sub(p.lastApplied).Seconds(), 0)/window) + float64(bytes)
	p.lastApplied = now
	return int(2 * p.recentBytes * target.Seconds() / window)
}

// flights holds a group's evaluated entries in flight, the oldest first. Only the group's loop uses it.
type flights struct {
	all   []flight
	bytes int
}

func (fs *flights) push(f flight) { fs.all, fs.bytes = append(fs.all, f), fs.bytes+f.bytes }

func (fs *flights) pop() flight {
	f := fs.all[0]
	fs.all, fs.bytes = append(fs.all[:0], fs.all[1:]...), fs.bytes-f.bytes
	return f
}
