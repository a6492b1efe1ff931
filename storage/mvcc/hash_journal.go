package mvcc

import (
	"slices"
	"sync"

	"go.etcd.io/etcd/api/v3/mvccpb"
)

const (
	// A run of a HashJournal ends after runChanges or runBytes. A compaction in the middle of a run reads its changes.
	runChanges = 256
	runBytes   = 4 << 20
	// maxRuns limits a HashJournal to 8 MiB, which covers an hour of 16,000 writes a second.
	maxRuns = 1 << 18
)

// HashJournal hashes changes while they are in memory anyway, so that [NewHashTail] need not read them back. It is only
// a cache, and may have gaps. The zero value is ready to use, and its methods may be called concurrently.
type HashJournal struct {
	mu sync.Mutex // guards the fields below. No other lock is taken while it is held
	// runs holds the finished runs, in revision order.
	runs []hashedRun
	// The open run holds numChanges changes, from the revisions in (from, to].
	open       hasher
	from, to   int64
	numChanges int
}

// hashedRun is the checksum of all changes in the revisions (from, to].
type hashedRun struct {
	from, to int64
	sum      uint32
	size     int64
}

// Add adds all changes of all groups in the revisions (from, to], with their sub-revisions. Calls must be in revision
// order.
func (j *HashJournal) Add(from, to int64, events []*mvccpb.Event, subs []uint32) {
	j.mu.Lock()
	defer j.mu.Unlock()
	if from != j.to || j.numChanges >= runChanges || j.open.size >= runBytes {
		if j.numChanges > 0 && len(j.runs) < maxRuns {
			j.runs = append(j.runs, hashedRun{j.from, j.to, j.open.sum, j.open.size})
		}
		j.from = from
		j.numChanges = 0
		j.open.sum = 0
		j.open.size = 0
	}
	for i, e := range events {
		kv := e.Kv
		v := Version{Rev: Revision{kv.ModRevision, int64(subs[i])}, Key: kv.Key, Tombstone: e.Type == mvccpb.Event_DELETE}
		if !v.Tombstone {
			v.Head = Head{kv.ModRevision, kv.CreateRevision, kv.Version, kv.Lease}
			v.Value = kv.Value
		}
		j.open.add(&v)
	}
	j.to = to
	j.numChanges += len(events)
}

// take returns the runs that lie within the revisions (from, to], and forgets all runs up to that interval's end.
func (j *HashJournal) take(from, to int64) (runs []hashedRun) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.runs = slices.DeleteFunc(j.runs, func(r hashedRun) bool {
		if r.from >= from && r.to <= to {
			runs = append(runs, r)
		}
		return r.to <= to
	})
	return runs
}
