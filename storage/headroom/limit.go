package headroom

import (
	"math"
	"time"
)

const (
	// The allowance is holdFactor times the limit, and probeFactor times during a probe. After a queue it is drainFactor
	// times the limit for drainTime.
	holdFactor  = 0.9
	probeFactor = 1.25
	drainFactor = 0.75
	drainTime   = 400 * time.Millisecond
	// calmFactor applies to a found limit of bytes until the next queue. Random values cost three writes here and two in
	// etcd, so their writers cannot spare a tenth.
	calmFactor = 0.96
	// Tables get at least a share of the allowance, however much the raft log writes. It is lower for those that can wait,
	// so that a burst has the disk to itself.
	urgentShare = 1. / 4
	idleShare   = 1. / 16
	// useMemory is the time over which the use is averaged.
	useMemory = 400 * time.Millisecond
	// A limit is wrong if the use exceeds refuteFactor times the limit for refuteTime. That outlasts the credit of a
	// throttled disk.
	refuteFactor = 1.1
	refuteTime   = 800 * time.Millisecond
	// probeInterval is the pause after a probe that has met a queue.
	probeInterval = 10 * time.Second
	// A queue ends a probe at once if there was none for calmTime. Otherwise it may be chance, and the probe goes on for
	// probeTime, which is enough to refute the limit.
	calmTime  = 3 * time.Second
	probeTime = 1500 * time.Millisecond
	// The disk is busy while the use exceeds busyFactor times the limit. After releaseTime without that, the raft log is free.
	busyFactor  = 0.5
	releaseTime = time.Second
	// It is also free once a probe has met no queue for maxProbeTime. By then the other members probe too.
	maxProbeTime = probeInterval + 2*time.Second
)

// limit is a disk's limit of bytes or of operations.
//
// A found limit has three phases. At first it *holds* the writers below it. After a pause it *probes*: it allows more,
// until the disk shows a queue, or has taken enough to refute the limit. If the load ends, it *releases* the raft log,
// and applies only to tables. A queue at the limit leads back to holding.
type limit struct {
	// perSecond is 0 if the limit is unknown.
	perSecond float64
	// isGiven is set if a flag has stated the limit. It then always holds.
	isGiven bool
	// minPerSecond is the least limit that is believed.
	minPerSecond float64
	// isTight is set if calmFactor applies.
	isTight bool

	// heldAt and probeAt are the beginning and the end of the last phase of holding.
	heldAt, probeAt time.Time
	// isReleased is set in the third phase.
	isReleased bool
	// isRaised is set once the running probe has refuted the limit.
	isRaised bool
	// queueAt is when the disk last had a queue.
	queueAt time.Time

	// use is the average rate of the writes, as of usedAt.
	use    float64
	usedAt time.Time
	// busyAt is when the disk was last busy.
	busyAt time.Time
	// plausibleAt is when the use was last too low to refute the limit.
	plausibleAt time.Time

	// all is spent by all writes, and tables only by tables. A table may write if either has tokens.
	all, tables Bucket
}

func (l *limit) isFound() bool { return l.perSecond > 0 && !l.isGiven }

// source returns the label of the limit's metric.
func (l *limit) source() string {
	if l.isGiven {
		return "flag"
	}
	return "measured"
}

// set takes the rate of a full disk for the limit, and probes it after the pause.
func (l *limit) set(perSecond float64, now time.Time, pause time.Duration) {
	if l.isGiven {
		return
	}
	if perSecond < l.minPerSecond {
		perSecond = 0
	}
	l.perSecond = perSecond
	l.use = perSecond
	l.usedAt = now
	l.plausibleAt = now
	l.hold(now, pause)
}

// forget drops a limit. REQUIRES: it is not given.
func (l *limit) forget() { l.perSecond = 0 }

func (l *limit) hold(now time.Time, pause time.Duration) {
	l.heldAt = now
	l.probeAt = now.Add(pause)
	l.busyAt = now
	l.isReleased = false
	l.isRaised = false
}

func (l *limit) isProbing(now time.Time) bool {
	return !l.isGiven && (l.isReleased || !now.Before(l.probeAt))
}

// advance brings the phase and the buckets up to date. It returns the allowance, or 0 if the limit is unknown.
func (l *limit) advance(now time.Time) float64 {
	if !l.isGiven && (now.Sub(l.busyAt) > releaseTime || min(now.Sub(l.probeAt), now.Sub(l.queueAt)) > maxProbeTime) {
		l.isReleased = true
	}
	factor := holdFactor
	switch held := now.Sub(l.heldAt); {
	case l.isGiven:
	case l.isProbing(now):
		factor = probeFactor
	case held < drainTime:
		factor = drainFactor
	case l.isTight && held > 2*drainTime && l.queueAt.Sub(l.heldAt) < drainTime:
		factor = calmFactor
	}
	l.all.Refill(now, l.perSecond*factor)
	l.tables.Refill(now, l.perSecond*factor*urgentShare)
	return l.perSecond * factor
}

// spend counts a write that is about to begin.
func (l *limit) spend(n float64, now time.Time) {
	if l.perSecond == 0 {
		return
	}
	l.advance(now)
	l.all.Spend(n)
	if l.isGiven {
		return
	}
	gap := max(now.Sub(l.usedAt), 0)
	step := n / useMemory.Seconds()
	l.use = l.use*math.Exp(-gap.Seconds()/useMemory.Seconds()) + step
	l.usedAt = now
	// The average jumps with each write, and the true rate lies in the middle of the jump.
	share := (l.use - step/2) / l.perSecond
	if share > busyFactor {
		l.busyAt = now
	}
	if share < refuteFactor || gap > useMemory {
		l.plausibleAt = now
	} else if now.Sub(l.plausibleAt) > refuteTime {
		l.refute(now)
	}
}

// refute raises a limit that the disk has exceeded, and goes on probing. If that is not enough, it forgets the limit.
func (l *limit) refute(now time.Time) {
	if l.isRaised {
		l.forget()
		return
	}
	l.isRaised = true
	l.perSecond *= refuteFactor
	l.probeAt = now
	l.plausibleAt = now
}

// spendTable is like spend, for a table with the given share.
func (l *limit) spendTable(n, share float64, now time.Time) {
	l.tables.Spend(n * urgentShare / share)
	l.spend(n, now)
}

// tableWait returns the time until a table may write. REQUIRES: advance was just called.
func (l *limit) tableWait() time.Duration { return min(l.all.Wait(), l.tables.Wait()) }

// noteQueue is called when writes have waited for the disk. That ends a probe which has reached the limit.
func (l *limit) noteQueue(now time.Time) {
	wasCalm := now.Sub(l.queueAt) > calmTime
	l.queueAt = now
	switch {
	case l.perSecond == 0 || !l.isProbing(now) || l.use < l.perSecond*busyFactor:
	case l.isReleased:
		// The limit is old, so check it soon.
		l.hold(now, calmTime)
	case l.use < l.perSecond*holdFactor:
	case wasCalm || (now.Sub(l.probeAt) > probeTime && l.plausibleAt.Equal(l.usedAt)):
		l.hold(now, probeInterval)
	}
}

// yieldTo is called at a queue. It forgets the limit if its probe had met none before that of the other limit began.
func (l *limit) yieldTo(other *limit, now time.Time) {
	isOvertaken := other.isFound() && !other.isReleased && other.isProbing(now) && other.probeAt.Sub(l.probeAt) > probeTime
	if isOvertaken && l.isFound() {
		l.forget()
	}
}

// confirm reports whether the limit is the reason for a queue at the given rate: the writers have exceeded what it allows
// while it holds, and have not got all that a probe allows. A probe measures more exactly than a flood, so its rate replaces
// the limit.
func (l *limit) confirm(perSecond float64, now time.Time) bool {
	const tolerance = 1.03
	if perSecond <= l.perSecond*holdFactor*tolerance || perSecond >= l.perSecond*probeFactor/tolerance/tolerance {
		return false
	}
	if l.isProbing(now) {
		// The rate may include the credit of a throttled disk, so follow it upwards only halfway.
		l.perSecond = min(perSecond, (l.perSecond+perSecond)/2)
		l.hold(now, probeInterval)
	}
	return true
}
