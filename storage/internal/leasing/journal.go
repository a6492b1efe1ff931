package leasing

import (
	"crypto/rand"
	"slices"
	"sync"

	"github.com/pebbledash/pebbledash/storage/backup"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// maxJournaledLeases bounds a journal. A full journal drops its older half.
const maxJournaledLeases = 1 << 17

// journal keeps recent lease changes in memory, so that an incremental backup can include just the leases that
// have changed. The store cannot tell which leases have changed, because leases have no revisions.
type journal struct {
	mu sync.Mutex // guards the fields below; no other lock is taken while it is held
	// id is a random name for this journal, used to reject a [Cursor] from another member or an earlier run. It is
	// "" until the first backup turns the journal on.
	id string
	// first is the number of changes that have been dropped from the front of the journal.
	first   int
	changes []mvcc.Lease
}

// Cursor is a position in a journal. Its JSON is part of the file format of backups.
type Cursor struct {
	Journal  string `json:"journal"`
	Position int    `json:"position"`
}

// add appends the new state of a lease.
// REQUIRES: the change has already been applied to core's store.
func (j *journal) add(l mvcc.Lease) {
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.id == "" {
		return
	}
	if len(j.changes) == maxJournaledLeases {
		j.first += maxJournaledLeases / 2
		j.changes = slices.Delete(j.changes, 0, maxJournaledLeases/2)
	}
	j.changes = append(j.changes, l)
}

// reset empties the journal, and invalidates every existing [Cursor]. It is called when a raft snapshot has
// replaced the leases.
func (j *journal) reset() {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.id = ""
	j.first = 0
	j.changes = nil
}

// Cursor returns the position after the journal's last change.
func (j *journal) Cursor() Cursor {
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.id == "" {
		j.id = rand.Text()
	}
	return Cursor{j.id, j.first + len(j.changes)}
}

// since returns the changes after a cursor, in order. ok is false if the journal does not have them all.
func (j *journal) since(c Cursor) (changes []mvcc.Lease, ok bool) {
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.id == "" || c.Journal != j.id || c.Position < j.first || c.Position > j.first+len(j.changes) {
		return nil, false
	}
	return slices.Clone(j.changes[c.Position-j.first:]), true
}

// journalChange records a lease change in the journal.
//
// REQUIRES: the Lessor has already applied the change.
func (l *Leases) journalChange(c mvcc.LeaseChange) {
	if c.Kind != mvcc.LeaseJoined && c.Kind != mvcc.LeaseLeft {
		l.journal.add(mvcc.Lease{ID: c.ID, TTL: l.GrantedTTL(c.ID), Remaining: c.Remaining})
	}
}

// GrantedTTL returns the TTL of a lease, or backup.RevokedTTL if the lease does not exist.
func (l *Leases) GrantedTTL(id int64) int64 {
	if id != 0 {
		if ttl, ok := l.TTL(id); ok {
			return ttl
		}
	}
	return backup.RevokedTTL
}

// Cursor returns the position after the last change, for [Leases.ChangedSince].
func (l *Leases) Cursor() Cursor { return l.journal.Cursor() }

// ChangedSince returns the lease changes since the given cursor. If they are no longer known, it returns all leases.
func (l *Leases) ChangedSince(c Cursor) (changes []mvcc.Lease, isFullList bool, err error) {
	if changes, ok := l.journal.since(c); ok {
		return changes, false, nil
	}
	changes, err = l.replicas.Core.Store.AllLeases()
	return changes, true, err
}
