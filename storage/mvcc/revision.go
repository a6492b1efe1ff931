package mvcc

import (
	"cmp"
	"errors"
)

// Revision identifies a change. Main counts transactions, and Sub counts the changes within a transaction.
type Revision struct{ Main, Sub int64 }

// Compare returns -1 if r < other, 0 if r == other, and +1 if r > other.
func (r Revision) Compare(other Revision) int {
	return cmp.Or(cmp.Compare(r.Main, other.Main), cmp.Compare(r.Sub, other.Sub))
}

// FirstRevision is the revision of an empty store. The first write gets FirstRevision+1.
const FirstRevision = 1

var (
	// ErrCompacted means that the requested revision is below the compacted one.
	ErrCompacted = errors.New("mvcc: required revision has been compacted")
	// ErrFutureRevision means that the requested revision is not written yet.
	ErrFutureRevision = errors.New("mvcc: required revision is a future revision")
)

// maxRevision stands for the newest applied state. No change ever gets this revision.
const maxRevision = 1<<63 - 1

// Latest is a revision that stands for the newest applied state.
const Latest int64 = maxRevision

func (s *Store) checkCompacted(rev int64) error {
	if rev < s.Compacted() {
		return ErrCompacted
	}
	return nil
}
