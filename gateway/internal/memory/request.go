package memory

const (
	// The requests of one flow may hold flowFactor times as much as remains free. So a storm gets seven eighths of the
	// budget, and any number of storms leave room for a quiet flow (Choudhury and Hahne, IEEE/ACM Transactions on
	// Networking 6(2), 1998).
	flowFactor = 7
	// Up to 1/lightShare of the budget, a flow does not depend on what answers hold.
	lightShare = 32
	// Under pressure, a flow may hold only 1/highFlowShare or 1/criticalFlowShare of the budget.
	highFlowShare     = 16
	criticalFlowShare = 64
)

// A Request is the memory of a request's own bytes. The zero value holds nothing. Its methods must not be called
// concurrently.
//
// A request that does not fit is refused, because its bytes would take memory while it waits.
type Request struct {
	budget *Budget
	flow   uint64
	bytes  int
}

// Take grows the request to the given size, and reports whether it could. Flows share the budget fairly. A request keeps
// the budget and the flow of its first success.
func (r *Request) Take(b *Budget, flow uint64, bytes int) bool {
	if bytes <= r.bytes {
		return true
	}
	if r.bytes == 0 {
		r.budget = b
		r.flow = flow
	}
	b = r.budget
	b.mu.Lock()
	defer b.mu.Unlock()
	grown := bytes - r.bytes
	flowBytes := b.flowBytes[r.flow] + grown
	if !b.fitsRequestLocked(bytes, grown, flowBytes) {
		b.numRefused++
		return false
	}
	b.flowBytes[r.flow] = flowBytes
	b.usedBytes[kindRequest] += grown
	r.bytes = bytes
	return true
}

// fitsRequestLocked reports whether a request may grow to the given size. flowBytes includes the growth.
func (b *Budget) fitsRequestLocked(bytes, grown, flowBytes int) bool {
	switch p := b.Pressure(); {
	case p == PressureCritical && flowBytes > b.totalBytes/criticalFlowShare:
		return false
	case p == PressureHigh && flowBytes > max(b.totalBytes/highFlowShare, min(bytes, b.totalBytes/4)):
		return false
	}
	requestBytes := b.usedBytes[kindRequest] + grown
	if requestBytes > bytes && flowBytes > flowFactor*(b.totalBytes-requestBytes) {
		return false
	}
	return flowBytes <= b.totalBytes/lightShare || requestBytes+b.usedBytes[kindLarge]+b.usedBytes[kindSpare] <= b.totalBytes
}

// Release gives back what the request holds.
func (r *Request) Release() {
	if r.bytes == 0 {
		return
	}
	b := r.budget
	b.mu.Lock()
	defer b.mu.Unlock()
	b.usedBytes[kindRequest] -= r.bytes
	if left := b.flowBytes[r.flow] - r.bytes; left > 0 {
		b.flowBytes[r.flow] = left
	} else {
		delete(b.flowBytes, r.flow)
	}
	r.bytes = 0
	b.mayGrant = true
	b.grantLocked()
}

// NumRefused returns how often [Request.Take] has failed.
func (b *Budget) NumRefused() int {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.numRefused
}
