package memory

const (
	// The requests of one flow may hold flowFactor times as much of a pool as remains free. So a storm gets seven eighths
	// (Choudhury and Hahne, IEEE/ACM Transactions on Networking 6(2), 1998).
	flowFactor = 7
	// Storms that come one after the other leave less and less. So the flows that hold at most 1/tinyShare of a pool may
	// overdraw it by a quarter.
	tinyShare = 128
	// Up to 1/lightShare of the budget, a flow does not depend on what answers hold.
	lightShare = 32
	// Under pressure, a flow may hold only 1/highFlowShare or 1/criticalFlowShare of the budget.
	highFlowShare     = 16
	criticalFlowShare = 64
)

// A pool is memory that flows share fairly. Budget.mu guards it.
type pool struct {
	maxBytes, bytes int
	// flowBytes holds the bytes of each flow that has any.
	flowBytes map[uint64]int
}

func (p *pool) add(flow uint64, bytes int) {
	p.bytes += bytes
	if left := p.flowBytes[flow] + bytes; left > 0 {
		p.flowBytes[flow] = left
	} else {
		delete(p.flowBytes, flow)
	}
}

// A Request is the memory of a request's own bytes. The zero value holds nothing. Its methods must not be called
// concurrently. It keeps the budget and the flow of its first success.
//
// A request that does not fit is refused, because its bytes would take memory while it waits. An [Upload] can wait.
type Request struct {
	budget *Budget
	pool   *pool
	flow   uint64
	bytes  int
}

// Take grows a complete request to the given size, and reports whether it could. Its flow is its resource.
func (r *Request) Take(b *Budget, flow uint64, bytes int) bool {
	return r.grow(b, &b.requests, flow, bytes)
}

// TakeUpload is like Take, for a request that is arriving. Nothing that it says can be trusted yet, and it may never be
// completed. So uploads have a pool of their own beside the budget, and their flow is their sender.
func (r *Request) TakeUpload(b *Budget, flow uint64, bytes int) bool {
	return r.grow(b, &b.uploads, flow, bytes)
}

func (r *Request) grow(b *Budget, p *pool, flow uint64, bytes int) bool {
	if bytes <= r.bytes {
		return true
	}
	if r.bytes > 0 {
		b = r.budget
		p = r.pool
		flow = r.flow
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if !b.admitLocked(p, flow, bytes, bytes-r.bytes) {
		return false
	}
	r.holdLocked(b, p, flow, bytes)
	return true
}

// holdLocked makes r hold the given bytes of p, instead of what it holds. b and p may be nil if bytes is 0.
func (r *Request) holdLocked(b *Budget, p *pool, flow uint64, bytes int) {
	if bytes > r.bytes {
		b.claimedBytes += bytes - r.bytes
	}
	if r.bytes > 0 {
		r.pool.add(r.flow, -r.bytes)
	}
	*r = Request{budget: b, pool: p, flow: flow, bytes: bytes}
	if bytes > 0 {
		p.add(flow, bytes)
	}
}

// admitLocked is like fitsPoolLocked, but counts refusals.
func (b *Budget) admitLocked(p *pool, flow uint64, bytes, grown int) bool {
	fits := b.fitsPoolLocked(p, flow, bytes, grown)
	if !fits {
		b.numRefused++
	}
	return fits
}

// fitsPoolLocked reports whether a request may grow by the given amount, to the given size.
func (b *Budget) fitsPoolLocked(p *pool, flow uint64, bytes, grown int) bool {
	flowBytes := p.flowBytes[flow] + grown
	poolBytes := p.bytes + grown
	switch pressure := b.Pressure(); {
	case pressure == PressureCritical && flowBytes > b.totalBytes/criticalFlowShare:
		return false
	case pressure == PressureHigh && flowBytes > max(b.totalBytes/highFlowShare, min(bytes, b.totalBytes/4)):
		return false
	case flowBytes <= p.maxBytes/tinyShare:
		return poolBytes <= p.maxBytes+p.maxBytes/4
	case poolBytes > bytes && flowBytes > flowFactor*(p.maxBytes-poolBytes):
		return false // A request that is alone may exceed its share.
	case p != &b.requests:
		return poolBytes <= b.totalBytes
	}
	return flowBytes <= b.MaxLightBytes() || poolBytes+b.usedBytes[kindLarge]+b.usedBytes[kindSpare] <= b.totalBytes
}

// Release gives back what the request holds.
func (r *Request) Release() {
	if r.bytes == 0 {
		return
	}
	b := r.budget
	b.mu.Lock()
	defer b.mu.Unlock()
	b.releasedBytes += r.bytes
	r.holdLocked(nil, nil, 0, 0)
	// Thousands of claims may wait, so look at them only when enough has been freed.
	if b.releasedBytes >= FreeBytes || b.requests.bytes == 0 {
		b.releasedBytes = 0
		b.grantSoonLocked()
	}
}

// NumRefused returns how often a request has not fitted.
func (b *Budget) NumRefused() int {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.numRefused
}
