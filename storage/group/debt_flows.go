package group

import (
	"math"
	"slices"
	"time"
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
)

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
