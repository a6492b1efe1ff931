package headroom

import "time"

const (
	// A bucket saves up its rate for burstTime. With more, each stop of a throttled disk would cause a burst, and so the next stop.
	burstTime = 10 * time.Millisecond
	// maxOverdraft is the longest that a bucket stays empty. The disk has long taken what was spent earlier.
	maxOverdraft = 250 * time.Millisecond
)

// Bucket is a token bucket whose users spend first, and wait afterwards. So a write of any size can go. The zero value
// has no rate, and makes nobody wait.
type Bucket struct {
	// perSecond is the rate of the refill.
	perSecond float64
	// level is negative if the bucket is overdrawn.
	level      float64
	refilledAt time.Time
}

// Refill brings the bucket up to date, and sets its rate from now on.
func (b *Bucket) Refill(now time.Time, perSecond float64) {
	if now.After(b.refilledAt) {
		b.level += b.perSecond * now.Sub(b.refilledAt).Seconds()
		b.refilledAt = now
	}
	b.perSecond = perSecond
	b.level = min(b.level, perSecond*burstTime.Seconds())
	b.Spend(0)
}

// Spend takes tokens.
func (b *Bucket) Spend(n float64) { b.level = max(b.level-n, -b.perSecond*maxOverdraft.Seconds()) }

// Wait returns the time from the last refill until the overdraft is paid. The result is negative if tokens are saved up.
func (b *Bucket) Wait() time.Duration {
	if b.perSecond == 0 {
		return -burstTime
	}
	return time.Duration(-b.level / b.perSecond * float64(time.Second))
}
