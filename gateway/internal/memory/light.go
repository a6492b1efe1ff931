package memory

// A crowd keeps the budget full, and its claims are the first in line. So a small claim passes all ceilings if its flow is
// light: the flow's small claims take at most 1/lightShare of the budget. All flows together may use a quarter of the
// budget in this way.

// lightFlows counts the small claims of the flows. Budget.mu guards it.
type lightFlows struct {
	// flowBytes holds the bytes of each flow that has any.
	flowBytes map[uint64]int
	// bytes is the sum over the flows, each of which counts with at most its light share.
	bytes int
}

// MaxLightBytes returns the bytes that the small claims of a flow can hold beside a crowd.
func (b *Budget) MaxLightBytes() int { return b.totalBytes / lightShare }

func (b *Budget) countSmallLocked(flow uint64, bytes int) {
	if flow == 0 || bytes == 0 {
		return
	}
	l := &b.light
	before := l.flowBytes[flow]
	l.bytes += min(before+bytes, b.MaxLightBytes()) - min(before, b.MaxLightBytes())
	l.flowBytes[flow] = before + bytes
	if before+bytes == 0 {
		delete(l.flowBytes, flow)
	}
}

// isLightLocked reports whether c's flow stays light if c holds the given bytes of kind k.
func (b *Budget) isLightLocked(c *Claim, k kind, bytes int) bool {
	grown := bytes * c.copies
	if k != kindSmall || c.flow == 0 || grown > b.MaxLightBytes() {
		return false
	}
	if c.kind == kindSmall {
		grown -= c.heldBytes * c.copies
	}
	return b.light.flowBytes[c.flow]+grown <= b.MaxLightBytes() && b.light.bytes+grown <= b.totalBytes/4
}

// SetFlow names the resource that the claim is for. The default is 0, which is never light.
//
// REQUIRES: no other call on the claim is running, unless it is that of a watch.
func (c *Claim) SetFlow(flow uint64) {
	if !c.isWatch && !c.isUsed.Load() {
		c.flow = flow
		return
	}
	c.lock()
	defer c.unlock()
	c.countLocked(-c.heldBytes)
	c.flow = flow
	c.countLocked(c.heldBytes)
	c.budget.mayGrant = c.budget.mayGrant || c.waiting != nil
}

// Flow returns what SetFlow has set. REQUIRES: SetFlow is not running.
func (c *Claim) Flow() uint64 { return c.flow }
