package group

import (
	"cmp"
	"math"
	"slices"
	"time"
)

// A write costs the disks again after it is applied, and the delay of entries does not show that. So the [Pacer] also knows
// each voter's debt. At the limit, the resources that write most wait, and go on as fast as the debt is paid. The others
// have room beyond the limit, the more the less they write. No debt stops those that write little.

const (
	// A flow's recent bytes lose half their weight in recentHalfLife. A flow is forgotten below minRecentBytes.
	recentHalfLife = 2 * time.Second
	minRecentBytes = 4 << 10
	// decayInterval is the least time between two passes over the flows.
	decayInterval = recentHalfLife / 16
	// minHeavyBytes is the least size of all recent bytes with which any flow counts as the heaviest.
	minHeavyBytes = 1 << 20
	// reportLifetime is the time after which another voter's report is forgotten.
	reportLifetime = 2 * time.Second
	// A voter that lags by more than maxLag counts as over its limit, because its clients wait that long.
	maxLag = 300 * time.Millisecond
	// A voter that the quorum does not need may hold writes back for 1/patienceShare of the time, and for maxPatience at a
	// stretch. That keeps it in step if it is about as quick as the others. No voter holds anything back if it lags by hopelessLag.
	patienceShare = 6
	maxPatience   = time.Second
	hopelessLag   = 10 * time.Second
)

// Debt describes the work that a member must still do for the entries so far.
type Debt struct {
	// Bytes is the amount that its state must still write. At MaxBytes the heaviest flow waits.
	Bytes, MaxBytes int64
	// IsWriting is set while background work uses its disk.
	IsWriting bool
	// Lag is how long it has known of a revision that it has not applied.
	Lag time.Duration
}

// report is the debt of another voter.
type report struct {
	Debt
	from uint64
	at   time.Time
	// endedBytes is debts.endedBytes at that time. The report lacks the later entries.
	endedBytes int64
}

// room holds the bytes that one member can still take.
type room struct {
	// heavyBytes is the room for the heaviest flow. It may be negative.
	heavyBytes int64
	// extraBytes is the further room for a flow without recent bytes.
	extraBytes int64
}

func (d Debt) room(unknownBytes int64) room {
	// With this cap, a flow passes if it writes less than half as much as the heaviest.
	bytes := d.MaxBytes * 5 / 4
	if d.Lag <= maxLag {
		bytes = min(bytes, d.Bytes+unknownBytes)
	}
	return room{heavyBytes: d.MaxBytes - bytes, extraBytes: d.MaxBytes / 2}
}

func byHeavyBytes(a, b room) int { return cmp.Compare(a.heavyBytes, b.heavyBytes) }

// debts is the Pacer's knowledge of the debts. Pacer.mu guards it.
type debts struct {
	// own is nil if the debt is unknown. It does not change once a group has started.
	own     func(now time.Time) Debt
	reports []report
	// numSpare is the number of reachable voters that a quorum can do without.
	numSpare int
	// begunBytes and endedBytes count the requests of all entries that have begun and ended.
	begunBytes, endedBytes int64
	// isWriting is set if background work used a disk that the quorum needs, at the last call of leastRoom.
	isWriting bool
	// patience is how much longer spare voters may hold writes back. isPatient is set while they do.
	patience   time.Duration
	isPatient  bool
	patienceAt time.Time
	// recentBytes holds what each flow has written lately, while room was short. It is nil at other times.
	recentBytes map[Flow]float64
	decayedAt   time.Time
	// waiting holds the groups that may have requests without room.
	waiting []*Group
	// rooms is scratch space.
	rooms []room
}

// SetOwnDebt gives the Pacer the debt of this member. debt must not block, nor call the Pacer.
//
// REQUIRES: no group has started.
func (p *Pacer) SetOwnDebt(debt func(now time.Time) Debt) { p.debts.own = debt }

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

// DebtPaid is called when this member's debt has fallen by much. The groups notice smaller steps at their ticks.
func (p *Pacer) DebtPaid() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.debts.wake()
}

func (d *debts) wake() {
	for _, g := range d.waiting {
		g.inbox.signal()
	}
	d.waiting = d.waiting[:0]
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
		if r.Lag >= hopelessLag {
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

// waitForSpare lowers the room to that of the spare voters, as far as the patience lasts. spare is sorted.
func (d *debts) waitForSpare(least room, spare []room, now time.Time) room {
	elapsed := min(now.Sub(d.patienceAt), maxPatience*patienceShare)
	d.patienceAt = now
	if d.isPatient {
		d.patience -= min(elapsed, maxPatience)
	}
	d.patience = min(d.patience+elapsed/patienceShare, maxPatience)
	d.isPatient = false
	if len(spare) == 0 || spare[0].heavyBytes > 0 || least.heavyBytes <= 0 || d.patience <= 0 {
		return least
	}
	d.isPatient = true
	return spare[0]
}

// decay ages the recent bytes. They are kept only while less than half of the room is left.
func (d *debts) decay(r room, now time.Time) {
	if d.recentBytes == nil {
		if r.heavyBytes < r.extraBytes {
			d.recentBytes = map[Flow]float64{}
			d.decayedAt = now
		}
		return
	}
	elapsed := now.Sub(d.decayedAt)
	if elapsed < decayInterval {
		return
	}
	d.decayedAt = now
	factor := math.Exp2(-elapsed.Seconds() / recentHalfLife.Seconds())
	for f, bytes := range d.recentBytes {
		d.recentBytes[f] = bytes * factor
		if bytes*factor < minRecentBytes {
			delete(d.recentBytes, f)
		}
	}
	if r.heavyBytes >= r.extraBytes && len(d.recentBytes) == 0 {
		d.recentBytes = nil
	}
}

// begin counts the requests of a new entry.
func (d *debts) begin(ps []*Proposal, bytes int) {
	d.begunBytes += int64(bytes)
	if d.recentBytes == nil {
		return
	}
	for _, p := range ps {
		d.recentBytes[p.Flow] += float64(p.size + requestCost)
	}
}

// roomOfFlows returns a function for the room of a flow of g, given its next request. It returns nil if all flows have room
// for a whole entry.
func (p *Pacer) roomOfFlows(g *Group, now time.Time) func(next *Proposal) int64 {
	if p == nil || p.debts.own == nil {
		return nil
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	r := p.debts.leastRoom(p.debts.own(now), now)
	p.debts.decay(r, now)
	if r.heavyBytes >= maxEntryBytes {
		return nil
	}
	if !slices.Contains(p.debts.waiting, g) {
		p.debts.waiting = append(p.debts.waiting, g)
	}
	heaviestBytes := 1.0
	allBytes := 1.0
	for _, bytes := range p.debts.recentBytes {
		heaviestBytes = max(heaviestBytes, bytes)
		allBytes += bytes
	}
	heaviestBytes *= max(minHeavyBytes/allBytes, 1)
	return func(next *Proposal) int64 {
		p.mu.Lock()
		defer p.mu.Unlock()
		weight := min((p.debts.recentBytes[next.Flow]+float64(next.size))/heaviestBytes, 1)
		return r.heavyBytes + int64((1-weight)*float64(r.extraBytes))
	}
}

// moveAffordableFirst moves the requests for which the debt leaves room to the front of the queue, and returns their
// number. The requests of each flow keep their order.
func (g *Group) moveAffordableFirst(now time.Time) int {
	roomOf := g.cfg.Pacer.roomOfFlows(g, now)
	if roomOf == nil {
		return len(g.queue)
	}
	rooms := map[Flow]int64{}
	hasRoom := false
	for i, p := range g.queue {
		if i > 0 && p.Flow == g.queue[i-1].Flow {
			continue
		}
		if _, ok := rooms[p.Flow]; !ok {
			rooms[p.Flow] = roomOf(p)
			hasRoom = hasRoom || rooms[p.Flow] > 0
		}
	}
	if !hasRoom {
		return 0
	}
	g.fair.sort(g.queue)
	var others []*Proposal
	var bytes int64
	n := 0
	for _, p := range g.queue {
		if bytes >= rooms[p.Flow] {
			others = append(others, p)
			continue
		}
		bytes += int64(p.size)
		g.queue[n] = p
		n++
	}
	copy(g.queue[n:], others)
	return n
}
