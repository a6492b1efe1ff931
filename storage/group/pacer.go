package group

import (
	"math"
	"sync"
	"time"

	"github.com/pebbledash/pebbledash/pkg/clock"
)

const (
	// An entry may take delayFactor times as long as it would without load, and at least minTargetDelay. Kubernetes
	// needs no quicker writes. And a throttled disk pauses for up to 100 ms, however small an entry is.
	delayFactor    = 4
	minTargetDelay = 100 * time.Millisecond
	// initialBudgetBytes is the budget until a load has shown what the cluster can take.
	initialBudgetBytes = 256 << 10
	// minBudgetBytes is the least budget. A group may always have one request in flight, whatever its size.
	minBudgetBytes = 64 << 10
	// minBytesPerSecond is the rate that the budget allows at once where even unloaded entries are slow, unless
	// background work may be the cause. It would otherwise grow for seconds.
	minBytesPerSecond = 2 << 20
	// A light load counts as none. It is minLightBytes, or what lightBytesPerSecond brings during the last entry's delay.
	minLightBytes       = 16 << 10
	lightBytesPerSecond = 256 << 10
	// remeasureDelays is the age, in target delays, at which the delay without load is measured again.
	remeasureDelays = 8
	// slowBytesPerSecond is the speed at which large requests are taken to prolong a measurement of that delay.
	slowBytesPerSecond = 10_000_000
	// maxLoadedBaseDelay is how far the delay without load may be raised while background work uses the disks.
	maxLoadedBaseDelay = minTargetDelay / 2
)

// Pacer makes the group that overloads the disks, the links or the processors wait, so that the other groups do not.
// Within that group, [fairOrder] passes the waiting on to the resource that causes it.
//
// A write that has its revision delays the watches of all groups, so the waiting must happen before evaluation. The
// Pacer gives each group the same budget of bytes in flight. The budget shrinks while entries take longer than a target,
// and grows while they are quicker and use it. So the Pacer needs to know neither the scarce resource nor its capacity.
//
// Smaller entries are no quicker on a disk whose syncs are slow, or between distant members. So the target follows the
// delay without load. If that is not known, the Pacer measures it with a light entry.
//
// The Pacer also holds back the resources that write most while the disks have too much left to write (debt.go).
//
// The groups of a member share one Pacer. A nil Pacer sets no limit.
type Pacer struct {
	clock clock.Clock

	mu          sync.Mutex // guards the fields below. Only debts.own takes a lock while it is held
	budgetBytes int
	// baseDelay estimates the time from evaluating an entry to applying it, without load.
	baseDelay time.Duration
	// lastDelay is the delay of the last entry, and lastUnloadedDelay that of the last one that met no load.
	lastDelay, lastUnloadedDelay time.Duration
	// measured is when baseDelay was last confirmed.
	measured time.Time
	// isMeasuring is set while the groups may send only light entries.
	isMeasuring bool
	// numHeavyBegun and numHeavyEnded count the heavy entries of all groups.
	numHeavyBegun, numHeavyEnded uint64
	debts                        debts
}

// flight describes an entry between its evaluation and its application.
type flight struct {
	began time.Time
	// numRequests and bytes are the number and the size of the entry's requests.
	numRequests, bytes int
	// bytesAhead is the size of the group's requests in flight before the entry's last request.
	bytesAhead int
	// isHeavy is set if that is more than a light load.
	isHeavy bool
	// isLimited is set if the group had used at least half of its budget.
	isLimited bool
	// numEndedBefore is Pacer.numHeavyEnded at the entry's beginning.
	numEndedBefore uint64
	// endedBytesBefore is debts.endedBytes at that time.
	endedBytesBefore int64
}

// NewPacer returns a Pacer for the groups of one member.
func NewPacer(c clock.Clock) *Pacer {
	return &Pacer{clock: c, budgetBytes: initialBudgetBytes}
}

func (p *Pacer) targetDelayLocked() time.Duration {
	return max(delayFactor*p.baseDelay, minTargetDelay)
}

func (p *Pacer) lightBytesLocked() int {
	return max(int(p.lastDelay.Seconds()*lightBytesPerSecond), minLightBytes)
}

// budget returns the bytes that a group may have in flight, and the current time.
func (p *Pacer) budget() (bytes int, now time.Time) {
	if p == nil {
		return math.MaxInt, now
	}
	now = p.clock.Now()
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.isMeasuring {
		return p.lightBytesLocked(), now
	}
	return p.budgetBytes, now
}

// begin is called when a group proposes an entry with the given requests.
func (p *Pacer) begin(f *flight, ps []*Proposal) {
	if p == nil {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.debts.begin(ps, f.bytes)
	f.isHeavy = f.bytesAhead >= p.lightBytesLocked()
	if f.isHeavy {
		p.numHeavyBegun++
	}
	f.numEndedBefore = p.numHeavyEnded
	f.endedBytesBefore = p.debts.endedBytes
}

// end is called when an entry was applied at the given time. The time is zero if the entry's epoch has ended instead.
func (p *Pacer) end(f flight, applied time.Time) {
	if p == nil {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.debts.endedBytes += int64(f.bytes)
	if f.isHeavy {
		p.numHeavyEnded++
	}
	if applied.IsZero() {
		return
	}
	delay := applied.Sub(f.began)
	p.lastDelay = delay
	p.baseDelay = min(p.baseDelay, delay)
	// A heavy entry that began later counts too, because the two may have shared a sync. And the load must be light for
	// this entry's own delay. At its beginning it was judged by an earlier delay, which may be that of a full queue.
	if f.numEndedBefore == p.numHeavyBegun && f.bytesAhead < p.lightBytesLocked() {
		// A request of any size may go alone, so take off the time for the bytes. The target must stay above the delay.
		transfer := time.Duration(p.debts.begunBytes-f.endedBytesBefore) * (time.Second / slowBytesPerSecond)
		p.measureLocked(delay-min(transfer, delay/2), applied)
	} else if target := p.targetDelayLocked(); delay > target*3/4 && applied.Sub(p.measured) > remeasureDelays*target {
		p.isMeasuring = true
	}
	// Each entry changes the budget by a share of its own size. So a budget's worth of entries at most doubles it.
	change := max(1-delay.Seconds()/p.targetDelayLocked().Seconds(), -0.5)
	if (change > 0 && f.isLimited) || (change < 0 && f.isHeavy) {
		p.budgetBytes += int(change * float64(f.bytes))
	}
	if !p.debts.isWriting {
		p.budgetBytes = max(p.budgetBytes, int(delayFactor*p.baseDelay.Seconds()*minBytesPerSecond))
	}
	p.budgetBytes = min(max(p.budgetBytes, minBudgetBytes), maxInflightBytes)
}

// measureLocked takes the delay of an entry that met no load. Even such an entry can wait for a flush, or for a
// throttled disk's next allowance. So baseDelay rises only if the next entry is slow too.
func (p *Pacer) measureLocked(delay time.Duration, now time.Time) {
	// Background work is load too, and a storm causes it for as long as it lasts. So the measurement cannot wait for its end.
	if p.debts.isWriting {
		delay = min(delay, max(p.baseDelay, maxLoadedBaseDelay))
	}
	p.baseDelay = min(delay, p.lastUnloadedDelay)
	p.lastUnloadedDelay = delay
	if delay <= p.targetDelayLocked()/2 {
		p.measured = now
		p.isMeasuring = false
	}
}

// flights holds a group's evaluated entries in flight, the oldest first. Only the group's loop uses it.
type flights struct {
	all []flight
	// numRequests and bytes are the sums over all.
	numRequests, bytes int
}

func (fs *flights) push(f flight) {
	fs.all = append(fs.all, f)
	fs.numRequests += f.numRequests
	fs.bytes += f.bytes
}

func (fs *flights) pop() flight {
	f := fs.all[0]
	fs.all = append(fs.all[:0], fs.all[1:]...)
	fs.numRequests -= f.numRequests
	fs.bytes -= f.bytes
	return f
}
