package group

import (
	"math"
	"slices"
	"time"

	"github.com/pebbledash/pebbledash/storage/headroom"
)

// This file counts what each flow has written lately, and derives its room from that.

const (
	// A flow's recent bytes lose half their weight in recentHalfLife. A flow is forgotten below minRecentBytes.
	recentHalfLife = 2 * time.Second
	minRecentBytes = 4 << 10
	// decayInterval is the least time between two passes over the flows.
	decayInterval = recentHalfLife / 16
	// minHeavyBytes is the least size of all recent bytes with which any flow counts as the heaviest.
	minHeavyBytes = 1 << 20
	// A flow is heavy from heavyWeight times the recent bytes of the heaviest.
	heavyWeight = 0.5
)

// decay ages the recent bytes. They are kept only while less than half of the room is left, or an allowance applies.
func (d *debts) decay(r room, now time.Time) {
	isShort := r.isShort() || d.allowance.bytesPerSecond > 0
	if d.recentBytes == nil {
		if isShort {
			d.recentBytes = map[Flow]float64{}
			d.decayedAt = now
			d.lightAt = now
		}
		return
	}
	elapsed := now.Sub(d.decayedAt)
	if elapsed < decayInterval {
		return
	}
	d.decayedAt = now
	factor := math.Exp2(-elapsed.Seconds() / recentHalfLife.Seconds())
	heaviestBytes := d.heaviestBytes()
	for f, bytes := range d.recentBytes {
		if bytes < heavyWeight*heaviestBytes {
			d.lightAt = now
		}
		d.recentBytes[f] = bytes * factor
		if bytes*factor < minRecentBytes {
			delete(d.recentBytes, f)
		}
	}
	if !isShort && len(d.recentBytes) == 0 {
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

// heaviestBytes returns the recent bytes of the heaviest flow. The result is higher if all flows together write little.
func (d *debts) heaviestBytes() float64 {
	heaviestBytes := 1.0
	allBytes := 1.0
	for _, bytes := range d.recentBytes {
		heaviestBytes = max(heaviestBytes, bytes)
		allBytes += bytes
	}
	return heaviestBytes * max(minHeavyBytes/allBytes, 1)
}

// roomOfFlows returns a function for the room of a flow of g, given its next request. If the flow waits for the allowance,
// that function also returns for how long. roomOfFlows returns nil if all flows have room for a whole entry.
func (p *Pacer) roomOfFlows(g *Group, now time.Time) func(next *Proposal) (bytes int64, wait time.Duration) {
	if p == nil || p.debts.own == nil {
		return nil
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	d := &p.debts
	own := d.own(now)
	r := d.leastRoom(own, now)
	d.allowance.refill(now, d.leastAllowance(own))
	d.decay(r, now)
	isHeld := d.allowance.bytesPerSecond > 0 && d.needsHeadroom(now)
	if r.heavyBytes >= maxEntryBytes && !isHeld {
		return nil
	}
	if !slices.Contains(d.waiting, g) {
		d.waiting = append(d.waiting, g)
	}
	heaviestBytes := d.heaviestBytes()
	return func(next *Proposal) (int64, time.Duration) {
		p.mu.Lock()
		defer p.mu.Unlock()
		weight := min((d.recentBytes[next.Flow]+float64(next.size))/heaviestBytes, 1)
		bytes := r.heavyBytes + int64((1-weight)*float64(r.extraBytes))
		if !isHeld || weight < heavyWeight {
			return bytes, 0
		}
		if wait := d.allowance.wait(weight); wait > 0 {
			return 0, wait
		}
		return min(bytes, int64(headroom.EntryBytes(d.allowance.bytesPerSecond, p.baseDelay)*max(g.compression, 1))), 0
	}
}
