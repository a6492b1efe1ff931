package group

import "sync"

// inflightQueue holds the entries that the sequencer has built but not yet applied, along with their requests.
type inflightQueue struct {
	mu      sync.Mutex // guards the fields below. No other lock is taken while it is held
	entries []inflightEntry
	bytes   int
	// numProposed is the number of entries, from the front, that have been proposed to raft.
	numProposed int
	// proposedBytes is the total size of the entries that have been proposed to raft, entries[:numProposed].
	proposedBytes int
}

type inflightEntry struct {
	epoch, number uint64
	// piece is this entry's zero-based position among the pieces of a large entry. It is 0 if this is not a piece.
	piece   uint64
	isPiece bool
	data    []byte
	// waiting lists the requests that are answered when the entry has been applied.
	waiting []*Proposal
	// evaluated is set if the group's evaluator built this entry. The evaluator must then be notified once the entry is
	// applied.
	evaluated bool
	// applied is an optional callback. The loop calls it with the entry's index once the entry is applied.
	applied func(index uint64)
}

func (q *inflightQueue) add(e inflightEntry) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.entries = append(q.entries, e)
	q.bytes += len(e.data)
}

// size returns the number of entries in flight and their total size in bytes.
func (q *inflightQueue) size() (entries, bytes int) {
	q.mu.Lock()
	defer q.mu.Unlock()
	return len(q.entries), q.bytes
}

// next returns the data of the next entry to propose, or false if no entry can be proposed now.
func (q *inflightQueue) next() ([]byte, bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.numProposed == len(q.entries) {
		return nil, false
	}
	e := &q.entries[q.numProposed]
	// Propose only a few pieces at a time. Always allow one, or an oversized piece would wait forever.
	if e.isPiece && q.numProposed > 0 && q.proposedBytes+len(e.data) > maxProposedBytes {
		return nil, false
	}
	q.numProposed++
	q.proposedBytes += len(e.data)
	return e.data, true
}

// hasUnproposed reports whether any entry has not been proposed yet.
func (q *inflightQueue) hasUnproposed() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.numProposed < len(q.entries)
}

// rewind marks all entries in flight as not yet proposed to raft, so that they are proposed again, oldest first.
func (q *inflightQueue) rewind() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.numProposed = 0
	q.proposedBytes = 0
}

// attachToNewest attaches the proposals to the newest entry in flight, so that they are answered once that entry is
// applied. It returns false if no entry is in flight.
func (q *inflightQueue) attachToNewest(ps []*Proposal) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.entries) == 0 {
		return false
	}
	last := &q.entries[len(q.entries)-1]
	last.waiting = append(last.waiting, ps...)
	return true
}

// take removes and returns the oldest entry in flight, if it matches the arguments.
func (q *inflightQueue) take(epoch, number, piece uint64) (inflightEntry, bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.entries) == 0 || q.entries[0].epoch != epoch || q.entries[0].number != number || q.entries[0].piece != piece {
		return inflightEntry{}, false
	}
	return q.takeLocked(), true
}

func (q *inflightQueue) takeLocked() inflightEntry {
	e := q.entries[0]
	q.entries[0] = inflightEntry{}
	q.entries = q.entries[1:]
	q.bytes -= len(e.data)
	if q.numProposed > 0 {
		q.numProposed--
		q.proposedBytes -= len(e.data)
	}
	return e
}

// takeUpTo removes and returns the oldest entry in flight, if a restored snapshot includes that entry.
//
// The epoch and number identify the snapshot's last complete entry. The snapshot may also contain the first pieces of
// the following entry; stagedPieces is the number of those pieces.
func (q *inflightQueue) takeUpTo(epoch, number uint64, stagedPieces int) (inflightEntry, bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.entries) == 0 || q.entries[0].epoch != epoch {
		return inflightEntry{}, false
	}
	if e := &q.entries[0]; e.number > number && (e.number != number+1 || !e.isPiece || e.piece >= uint64(stagedPieces)) {
		return inflightEntry{}, false
	}
	return q.takeLocked(), true
}

// fail drops all entries, fails their requests, and returns the number of callers that were still waiting.
func (q *inflightQueue) fail(err error) (numWaiting int) {
	q.mu.Lock()
	entries := q.entries
	q.entries = nil
	q.bytes = 0
	q.numProposed = 0
	q.proposedBytes = 0
	q.mu.Unlock()
	for _, e := range entries {
		for _, p := range e.waiting {
			if p.ctx.Err() == nil {
				numWaiting++
			}
			p.fail(err)
		}
	}
	return numWaiting
}
