package group

import "sync"

// inflightQueue is the queue of entries that this member has created in the current epoch and has not applied yet. It
// also holds the requests that wait for these entries.
type inflightQueue struct {
	mu      sync.Mutex // guards the fields below. No other lock is taken while it is held
	entries []inflightEntry
	bytes   int
	// fed is the index in inflightQueue.entries of the first entry that has not been proposed to raft yet.
	// [inflightQueue.rewind] resets fed to 0.
	fed int
	// fedBytes is the total size of the entries that have been proposed to raft, entries[:fed].
	fedBytes int
}

type inflightEntry struct {
	epoch, number uint64
	// piece is the zero-based index of this piece, if a large entry is split into several raft entries.
	piece uint64
	cut   bool
	data  []byte
	// waiting holds the requests to answer once the entry is applied.
	waiting []*Proposal
	// evaluated is set if the evaluator (Group.eval) built the entry from requests. The evaluator must be told when
	// such an entry is applied.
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
	if q.fed == len(q.entries) {
		return nil, false
	}
	e := &q.entries[q.fed]
	// Propose the pieces of a split entry a few at a time, so that they do not delay other groups. Always allow one
	// piece. Otherwise a piece larger than maxFedBytes would wait forever.
	if e.cut && q.fed > 0 && q.fedBytes+len(e.data) > maxFedBytes {
		return nil, false
	}
	q.fed++
	q.fedBytes += len(e.data)
	return e.data, true
}

// hasUnproposed reports whether any entry has not been proposed yet.
func (q *inflightQueue) hasUnproposed() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.fed < len(q.entries)
}

// rewind marks all entries in flight as not yet proposed to raft, so that they are proposed again, oldest first.
func (q *inflightQueue) rewind() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.fed, q.fedBytes = 0, 0
}

// wait attaches the proposals to the newest entry in flight, so that they are answered once that entry is applied. It
// returns false if no entry is in flight.
func (q *inflightQueue) wait(ps []*Proposal) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.entries) == 0 {
		return false
	}
	last := &q.entries[len(q.entries)-1]
	last.waiting = append(last.waiting, ps...)
	return true
}

// take removes and returns the oldest entry in flight. If the arguments do not identify that entry, take removes
// nothing and returns false.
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
	if q.fed > 0 {
		q.fed--
		q.fedBytes -= len(e.data)
	}
	return e
}

// takeUpTo removes and returns the oldest entry in flight, if a restored snapshot already contains that entry. epoch
// and number identify the snapshot's last complete entry.
//
// A snapshot can end in the middle of a split entry, whose pieces are queued separately. stagedPieces is the number of
// these pieces in the snapshot.
func (q *inflightQueue) takeUpTo(epoch, number uint64, stagedPieces int) (inflightEntry, bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.entries) == 0 || q.entries[0].epoch != epoch {
		return inflightEntry{}, false
	}
	if e := &q.entries[0]; e.number > number && (e.number != number+1 || !e.cut || e.piece >= uint64(stagedPieces)) {
		return inflightEntry{}, false
	}
	return q.takeLocked(), true
}

// fail drops all entries, fails their requests, and returns the number of callers that were still waiting.
func (q *inflightQueue) fail(err error) (waited int) {
	q.mu.Lock()
	entries := q.entries
	q.entries, q.bytes, q.fed, q.fedBytes = nil, 0, 0, 0
	q.mu.Unlock()
	for _, e := range entries {
		for _, p := range e.waiting {
			if p.ctx.Err() == nil {
				waited++
			}
			p.fail(err)
		}
	}
	return waited
}
