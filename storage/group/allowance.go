package group

import (
	"slices"
	"time"

	"github.com/pebbledash/pebbledash/storage/headroom"
)

// A full disk delays every sync. So heavy flows get revisions only as fast as the disks of a quorum take their entries
// without a queue. Each voter knows that rate for its own disk (see package headroom). Light flows never wait for it,
// but their entries count.

const (
	// lightMemory is how long heavy flows leave headroom after a light flow has written.
	lightMemory = 10 * time.Second
	// A spare voter's allowance counts if its disk has minSpareSpeed of the quorum's.
	minSpareSpeed = 0.8
)

// allowance counts the entries of all groups against the rate that the disks allow.
type allowance struct {
	// bytesPerSecond is 0 if no disk that counts has a known limit.
	bytesPerSecond float64
	bucket         headroom.Bucket
	// pagedAt is when the page of a sync was last counted.
	pagedAt time.Time
}

func (a *allowance) refill(now time.Time, bytesPerSecond int64) {
	a.bytesPerSecond = float64(bytesPerSecond)
	a.bucket.Refill(now, a.bytesPerSecond)
}

// wait returns the time until a heavy flow may go on. Of several, the one that has written least goes first.
func (a *allowance) wait(weight float64) time.Duration {
	return a.bucket.Wait() - time.Duration((1-weight)*float64(headroom.StepTime))
}

// leastAllowance returns the least allowance of the voters that count, or 0 if they have none. This member and a quorum
// count. So does a spare voter whose disk is nearly as quick as theirs, because its clients would wait if it fell behind.
//
// REQUIRES: leastRoom has dropped the outdated reports.
func (d *debts) leastAllowance(own Debt) (least int64) {
	var buffer [8]int64
	limits := buffer[:0]
	for _, r := range d.reports {
		if r.Lag >= ignoredLag {
			limits = append(limits, 0) // It is one of the spare voters.
		} else if r.Allowance > 0 {
			limits = append(limits, r.DiskLimit)
		}
	}
	slices.Sort(limits)
	quorumLimit := own.DiskLimit
	if d.numSpare < len(limits) {
		quorumLimit = headroom.Lesser(quorumLimit, limits[d.numSpare])
	}
	if quorumLimit == 0 {
		return 0
	}
	least = own.Allowance
	for _, r := range d.reports {
		if r.Lag < ignoredLag && float64(r.DiskLimit) >= minSpareSpeed*float64(quorumLimit) {
			least = headroom.Lesser(least, r.Allowance)
		}
	}
	return least
}

// needsHeadroom is false while heavy flows have the disks to themselves, as in an import.
func (d *debts) needsHeadroom(now time.Time) bool {
	return len(d.recentBytes) == 0 || now.Sub(d.lightAt) < lightMemory || now.Sub(d.decayedAt) > lightMemory
}

// NeedsHeadroom reports whether any flow gains if the disks stay below their limits.
func (p *Pacer) NeedsHeadroom() bool {
	now := p.clock.Now()
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.debts.needsHeadroom(now)
}

// spend counts an entry that a group proposes.
func (p *Pacer) spend(bytes int) {
	if p == nil {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	a := &p.debts.allowance
	if a.bytesPerSecond == 0 {
		return
	}
	// Entries that follow each other closely share a sync.
	if now := p.clock.Now(); now.Sub(a.pagedAt) >= headroom.SyncInterval(a.bytesPerSecond) {
		a.pagedAt = now
		bytes += headroom.PageBytes
	}
	a.bucket.Spend(float64(bytes))
}
