package group

import "sync"

// flight holds the entries of this epoch that are not applied locally yet, in order, with the
// requests that wait for them.
type flight struct {
	mu      sync.Mutex // guards the fields below. No other lock is taken while it is held
	entries []flying
	bytes   int
	// fed is the number of entries that were proposed to raft since the last rewind: they are entries[:fed]. fedBytes
	// is their total size.
	fed, fedBytes int
}

type flying struct {
	epoch, number uint64
	// piece is the number of earlier pieces, if the entry is cut into pieces.
	piece uint64
	cut   bool
	data  []byte
	// waiting holds the requests to answer once the entry is applied.
	waiting []*Proposal
	// evaluated is set if the evaluator produced the entry. applied, if set, is called on the loop
	// with the entry's index once it is applied.
	evaluated bool
	applied   func(index uint64)
}

func (f *flight) add(e flying) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.entries = append(f.entries, e)
	f.bytes += len(e.data)
}

// size returns the number of entries in flight and their total size in bytes.
func (f *flight) size() (entries, bytes int) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return len(f.entries), f.bytes
}

// next returns the data of the next entry to propose. It returns false if there is none, or if the
// entry is a piece that would raise fedBytes above maxFedBytes. The oldest entry is exempt from that limit.
func (f *flight) next() ([]byte, bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.fed == len(f.entries) {
		return nil, false
	}
	e := &f.entries[f.fed]
	if e.cut && f.fed > 0 && f.fedBytes+len(e.data) > maxFedBytes {
		return nil, false
	}
	f.fed++
	f.fedBytes += len(e.data)
	return e.data, true
}

// hasUnfed reports whether any entry has not been proposed yet.
func (f *flight) hasUnfed() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.fed < len(f.entries)
}

// rewind marks all entries as not proposed, so that flight.next starts again at the oldest entry.
func (f *flight) rewind() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.fed, f.fedBytes = 0, 0
}

// wait attaches proposals to the newest entry. It returns false if no entry is in flight.
func (f *flight) wait(ps []*Proposal) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	if len(f.entries) == 0 {
		return false
	}
	last := &f.entries[len(f.entries)-1]
	last.waiting = append(last.waiting, ps...)
	return true
}

// take removes the oldest entry if it has the given epoch, number and piece.
func (f *flight) take(epoch, number, piece uint64) (flying, bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if len(f.entries) == 0 || f.entries[0].epoch != epoch || f.entries[0].number != number || f.entries[0].piece != piece {
		return flying{}, false
	}
	return f.takeLocked(), true
}

func (f *flight) takeLocked() flying {
	e := f.entries[0]
	f.entries[0] = flying{}
	f.entries = f.entries[1:]
	f.bytes -= len(e.data)
	if f.fed > 0 {
		f.fed--
		f.fedBytes -= len(e.data)
	}
	return e
}

// takeUpTo removes the oldest entry if a snapshot covers it. The arguments describe the snapshot: it holds the epoch's
// entries up to the one with the given number, and the first few pieces of the next entry. The parameter pieces is
// the number of those pieces.
func (f *flight) takeUpTo(epoch, number uint64, pieces int) (flying, bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if len(f.entries) == 0 || f.entries[0].epoch != epoch {
		return flying{}, false
	}
	if e := &f.entries[0]; e.number > number && (e.number != number+1 || !e.cut || e.piece >= uint64(pieces)) {
		return flying{}, false
	}
	return f.takeLocked(), true
}

// fail drops all entries, fails their requests, and returns the number of failed requests.
func (f *flight) fail(err error) (waited int) {
	f.mu.Lock()
	entries := f.entries
	f.entries, f.bytes, f.fed, f.fedBytes = nil, 0, 0, 0
	f.mu.Unlock()
	for _, e := range entries {
		for _, p := range e.waiting {
			p.fail(err)
		}
		waited += len(e.waiting)
	}
	return waited
}
