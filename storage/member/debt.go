package member

import (
	"encoding/binary"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pebbledash/pebbledash/pkg/wire"
	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/internal/link"
	"github.com/pebbledash/pebbledash/storage/internal/node"
	"github.com/pebbledash/pebbledash/storage/internal/replica"
)

const (
	// debtGroup is a dummy raft group ID like progressGroup. It marks the reports of a follower's debt.
	debtGroup = math.MaxUint16
	// debtReportBytes is how much a follower applies between two reports, if no tick comes first.
	debtReportBytes = 1 << 20
	// maxLagSamples bounds the revisions that a lagging follower remembers.
	maxLagSamples = 256
	// noHeadroom is the message with which the sequencer says that nobody needs headroom. That holds for noHeadroomTicks.
	// It is part of the protocol between members, and too short for a report.
	noHeadroom      = "\x00"
	noHeadroomTicks = 3
	// paused is a like message. It says that the writes have waited for a spare voter, and not for the quorum's disks.
	paused = "\x01"
)

// debtReporter tells the sequencer's [group.Pacer] what this member must still write and apply. A quiet follower reports nothing.
type debtReporter struct {
	env      *node.Env
	db       *engine.DB
	replicas *replica.Set
	network  *link.Network
	promises *link.Promises
	// pacer is this member's own. It is nil without pacing.
	pacer *group.Pacer

	// reportedBytes is the state's count of committed bytes at the last report.
	reportedBytes atomic.Int64
	// isScrubbing is set if compacted versions were being copied to the history at the last tick.
	isScrubbing atomic.Bool
	// noHeadroomLeft counts the ticks for which the disks may still be filled.
	noHeadroomLeft atomic.Int64

	mu sync.Mutex // guards the fields below, and keeps reports in order. The peer transport's locks are taken under it
	// promised holds the closed revisions that were announced at the latest ticks, and are not reached yet.
	promised []promisedRevision
	// wasBusy is set if the last report must be followed by another one.
	wasBusy bool
	// seenBytes is the state's count of committed bytes at the last call of report.
	seenBytes int64
}

type promisedRevision struct {
	revision int64
	at       time.Time
}

// own returns this member's debt, without its lag.
func (dr *debtReporter) own(now time.Time) group.Debt {
	d := dr.db.Debt(now)
	allowance, limit := dr.env.LogDisk.LogAllowance(now)
	return group.Debt{
		Bytes: d.Bytes, MaxBytes: d.MaxBytes, IsWriting: d.IsWriting || dr.isScrubbing.Load(),
		Allowance: int64(allowance), DiskLimit: int64(limit),
	}
}

// tick is called once in a tick.
func (dr *debtReporter) tick() {
	dr.isScrubbing.Store(slices.ContainsFunc(dr.replicas.All, func(r *replica.Replica) bool { return r.Store.ScrubPending() }))
	dr.shareNeed()
	if dr.pacer != nil && dr.pacer.TakePause() {
		dr.notePause()
		dr.tellAll(paused)
	}
	if dr.network.Peers() == nil {
		return
	}
	if !dr.replicas.Leads(dr.replicas.Core) {
		dr.report(true)
		return
	}
	if dr.pacer != nil {
		voters := dr.replicas.Core.Replicas().Voters
		reachable := slices.DeleteFunc(slices.Clone(voters), func(id uint64) bool {
			return id == dr.env.ID.MemberID || dr.network.IsUnreachable(id)
		})
		dr.pacer.SetVoters(reachable, max(len(reachable)-len(voters)/2, 0))
	}
}

// shareNeed tells the disks of all members while nobody needs their headroom. Only the sequencer knows that.
func (dr *debtReporter) shareNeed() {
	if dr.pacer != nil && dr.replicas.Leads(dr.replicas.Core) && !dr.pacer.NeedsHeadroom() {
		dr.noHeadroomLeft.Store(1)
		dr.tellAll(noHeadroom)
	}
	isNeeded := dr.noHeadroomLeft.Add(-1) < 0
	dr.env.DataDisk.SetNeeded(isNeeded)
	dr.env.LogDisk.SetNeeded(isNeeded)
}

// tellAll sends one of the sequencer's messages to the other members.
func (dr *debtReporter) tellAll(message string) {
	replicas := dr.replicas.Core.Replicas()
	for _, id := range slices.Concat(replicas.Voters, replicas.Learners) {
		if id != dr.env.ID.MemberID && dr.network.Peers() != nil {
			dr.network.Peers().SendControl(id, debtGroup, []byte(message), false)
		}
	}
}

func (dr *debtReporter) notePause() {
	dr.env.DataDisk.NotePause()
	dr.env.LogDisk.NotePause()
}

// onFlush is called after each flush of the state, under a mutex of Pebble.
func (dr *debtReporter) onFlush() {
	if dr.pacer != nil {
		dr.pacer.DebtPaid()
	}
	go dr.report(false)
}

// onApplied is called after each batch of applied entries.
func (dr *debtReporter) onApplied() {
	if dr.db.CommittedBytes()-dr.reportedBytes.Load() >= debtReportBytes {
		dr.reportedBytes.Store(dr.db.CommittedBytes())
		dr.report(false)
	}
}

// report sends the debt to the sequencer. At a tick it does so only if there is any.
func (dr *debtReporter) report(isTick bool) {
	leader := dr.replicas.Core.Status().Leader
	if dr.network.Peers() == nil || leader == 0 || leader == dr.env.ID.MemberID {
		return
	}
	dr.mu.Lock()
	defer dr.mu.Unlock()
	now := dr.env.Clock.Now()
	d := dr.own(now)
	d.Lag = dr.lagLocked(now, isTick)
	committedBytes := dr.db.CommittedBytes()
	isBusy := d.IsWriting || d.Lag > 0 || !isTick || (d.Allowance > 0 && committedBytes != dr.seenBytes)
	dr.seenBytes = committedBytes
	if isBusy || dr.wasBusy {
		dr.network.Peers().SendControl(leader, debtGroup, encodeDebt(d), false)
	}
	dr.wasBusy = isBusy
}

// lagLocked returns the age of the oldest announced revision that this member has not reached.
func (dr *debtReporter) lagLocked(now time.Time, isTick bool) time.Duration {
	if isTick && len(dr.promised) < maxLagSamples {
		dr.promised = append(dr.promised, promisedRevision{dr.promises.Closed(), now})
	}
	closed := dr.replicas.Line.Closed()
	dr.promised = slices.DeleteFunc(dr.promised, func(p promisedRevision) bool { return p.revision <= closed })
	if len(dr.promised) == 0 {
		return 0
	}
	return now.Sub(dr.promised[0].at)
}

// receive passes a voter's report to the pacer, or takes one of the sequencer's messages.
func (dr *debtReporter) receive(from uint64, payload []byte) {
	if string(payload) == noHeadroom && from == dr.replicas.Core.Status().Leader {
		dr.noHeadroomLeft.Store(noHeadroomTicks)
		return
	}
	if string(payload) == paused && from == dr.replicas.Core.Status().Leader {
		dr.notePause()
		return
	}
	d, ok := decodeDebt(payload)
	if ok && dr.pacer != nil && slices.Contains(dr.replicas.Core.Replicas().Voters, from) {
		dr.pacer.ReportDebt(from, d)
	}
}

// encodeDebt returns three varints, a byte of flags, and two more varints if there is an allowance. The encoding
// is part of the protocol between members.
func encodeDebt(d group.Debt) (b []byte) {
	for _, n := range [...]int64{d.Bytes, d.MaxBytes, int64(d.Lag)} {
		b = binary.AppendUvarint(b, uint64(n))
	}
	var flags byte
	if d.IsWriting {
		flags = 1
	}
	b = append(b, flags)
	if d.Allowance > 0 {
		b = binary.AppendUvarint(b, uint64(d.Allowance))
		b = binary.AppendUvarint(b, uint64(d.DiskLimit))
	}
	return b
}

// decodeDebt reverses encodeDebt. It ignores what a later release may append.
func decodeDebt(b []byte) (d group.Debt, ok bool) {
	const maxBytes = 1 << 50
	r := wire.NewReader(b)
	d.Bytes = r.Int()
	d.MaxBytes = r.Int()
	d.Lag = time.Duration(r.Int())
	d.IsWriting = r.Byte()&1 != 0
	if r.Len() > 0 {
		d.Allowance = r.Int()
		d.DiskLimit = r.Int()
	}
	isInRange := min(d.Bytes, d.Allowance, d.DiskLimit) >= 0 && max(d.Bytes, d.MaxBytes, d.Allowance, d.DiskLimit) < maxBytes
	return d, r.Err() == nil && d.MaxBytes > 0 && isInRange
}
