package group

import (
	"slices"
	"time"
)

// This file chooses the voter whose debt limits the writes.

const (
	// reportLifetime is the time after which another voter's report is forgotten.
	reportLifetime = 2 * time.Second
	// A voter that the quorum does not need may hold writes back for 1/spareWaitShare of the time, and for maxSpareWait at a
	// stretch. That keeps it in step if it is about as quick as the others.
	spareWaitShare = 6
	maxSpareWait   = time.Second
	// A voter that lags by ignoredLag holds nothing back.
	ignoredLag = 10 * time.Second
)

// report is the debt of another voter.
type report struct {
	Debt
	from uint64
	at   time.Time
	// endedBytes is debts.endedBytes at that time. The report lacks the later entries.
	endedBytes int64
}

// ReportDebt records the debt of another voter.
func (p *Pacer) ReportDebt(from uint64, debt Debt) {
	now := p.clock.Now()
	p.mu.Lock()
	defer p.mu.Unlock()
	d := &p.debts
	d.reports = slices.DeleteFunc(d.reports, func(r report) bool { return r.from == from })
	d.reports = append(d.reports, report{Debt: debt, from: from, at: now, endedBytes: d.endedBytes})
	d.wake()
}

// SetVoters names the other voters that are reachable, and the number of those that a quorum can do without.
func (p *Pacer) SetVoters(reachable []uint64, numSpare int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	d := &p.debts
	d.numSpare = numSpare
	d.reports = slices.DeleteFunc(d.reports, func(r report) bool { return !slices.Contains(reachable, r.from) })
}

// leastRoom returns the least room of the members that writes must wait for.
func (d *debts) leastRoom(own Debt, now time.Time) room {
	d.reports = slices.DeleteFunc(d.reports, func(r report) bool { return now.Sub(r.at) >= reportLifetime })
	d.rooms = d.rooms[:0]
	numSpare := d.numSpare
	numWriting := 0
	for _, r := range d.reports {
		if r.Lag >= ignoredLag {
			numSpare = max(numSpare-1, 0)
			continue
		}
		d.rooms = append(d.rooms, r.room(d.begunBytes-r.endedBytes))
		if r.IsWriting {
			numWriting++
		}
	}
	d.isWriting = own.IsWriting || numWriting > numSpare
	slices.SortFunc(d.rooms, byHeavyBytes)
	numSpare = min(numSpare, len(d.rooms))
	least := own.room(d.begunBytes - d.endedBytes)
	if numSpare < len(d.rooms) && d.rooms[numSpare].heavyBytes < least.heavyBytes {
		least = d.rooms[numSpare]
	}
	return d.waitForSpare(least, d.rooms[:numSpare], now)
}

// waitForSpare lowers the room to that of the spare voters, while spareWaitLeft is positive. spare is sorted.
func (d *debts) waitForSpare(least room, spare []room, now time.Time) room {
	elapsed := min(now.Sub(d.spareWaitAt), maxSpareWait*spareWaitShare)
	d.spareWaitAt = now
	if d.isWaitingForSpare {
		d.spareWaitLeft -= min(elapsed, maxSpareWait)
	}
	d.spareWaitLeft = min(d.spareWaitLeft+elapsed/spareWaitShare, maxSpareWait)
	d.isWaitingForSpare = false
	if len(spare) == 0 || spare[0].heavyBytes > 0 || least.heavyBytes <= 0 || d.spareWaitLeft <= 0 {
		return least
	}
	d.isWaitingForSpare = true
	d.hasPaused = d.hasPaused || !least.isShort()
	return spare[0]
}

// TakePause reports whether writes have waited for a spare voter since the last call, while the quorum had ample room.
func (p *Pacer) TakePause() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	hasPaused := p.debts.hasPaused
	p.debts.hasPaused = false
	return hasPaused
}
