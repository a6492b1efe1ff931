package group

import (
	"cmp"
	"time"

	"github.com/pebbledash/pebbledash/storage/engine"
)

// A write costs the disks again after it is applied, and the delay of entries does not show that. So the [Pacer] also knows
// each voter's debt. At the limit, the resources that write most wait, and go on as fast as the debt is paid. The others
// have room beyond the limit, the more the less they write. No debt stops those that write little.

// A voter that lags by more than maxLag counts as over its limit, because its clients wait that long.
const maxLag = 300 * time.Millisecond

// Debt describes the work that a member must still do for the entries so far.
type Debt struct {
	// Bytes is the amount that its state must still write. At MaxBytes the heaviest flow waits.
	Bytes, MaxBytes int64
	// IsWriting is set while background work uses its disk.
	IsWriting bool
	// Lag is how long it has known of a revision that it has not applied.
	Lag time.Duration
	// Allowance is the bytes that its raft log should write in a second at most, or 0.
	Allowance int64
	// DiskLimit is the limit from which Allowance follows. It changes far less often.
	DiskLimit int64
}

// room holds the bytes that one member can still take.
type room struct {
	// heavyBytes is the room for the heaviest flow. It may be negative.
	heavyBytes int64
	// extraBytes is the further room for a flow without recent bytes.
	extraBytes int64
}

func (d Debt) room(unknownBytes int64) room {
	// With this ceiling, a flow passes if it writes less than half as much as the heaviest.
	bytes := engine.DebtCeiling(d.MaxBytes)
	if d.Lag <= maxLag {
		bytes = min(bytes, d.Bytes+unknownBytes)
	}
	return room{heavyBytes: d.MaxBytes - bytes, extraBytes: d.MaxBytes / 2}
}

// isShort reports whether less than half of the room is left.
func (r room) isShort() bool { return r.heavyBytes < r.extraBytes }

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
	// spareWaitLeft is how much longer spare voters may hold writes back.
	spareWaitLeft time.Duration
	// isWaitingForSpare is set while they do.
	isWaitingForSpare bool
	// spareWaitAt is when these two were last updated.
	spareWaitAt time.Time
	// hasPaused is the next result of Pacer.TakePause.
	hasPaused bool
	// recentBytes holds what each flow has written lately, while room was short or an allowance applied. It is nil at other times.
	recentBytes map[Flow]float64
	decayedAt   time.Time
	// lightAt is when recentBytes last had a flow that was not heavy, or when it was made.
	lightAt   time.Time
	allowance allowance
	// waiting holds the groups that may have requests without room.
	waiting []*Group
	// rooms is scratch space.
	rooms []room
}

// SetOwnDebt gives the Pacer the debt of this member. debt must not block, nor call the Pacer.
//
// REQUIRES: no group has started.
func (p *Pacer) SetOwnDebt(debt func(now time.Time) Debt) { p.debts.own = debt }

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
