package member

import (
	"context"
	"encoding/json"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// Two members cannot compare their checksums if their compacted revisions differ. The difference is usually
// brief, but it persists if the members began with different states. As a fallback, the members compare only
// the keys that are live at a chosen revision. This works because a compaction at or below that revision does
// not affect those keys.

// liveHashRequest is sent with the peer RPC methodHash to ask for the checksum of the live keys. A member that runs an
// older release answers with an error. The JSON encoding is part of the protocol between members.
type liveHashRequest struct {
	Revision int64 `json:"live_at"`
}

// recheck holds the members whose checksums need a second comparison. compareAt could not compare them, because their
// compacted revision differs from this member's.
type recheck struct {
	// otherCompaction lists the members that can read the compared revision, but have a different compacted revision.
	otherCompaction []uint64
	// compactedPast lists the members that have compacted past the compared revision.
	compactedPast []uint64
	// limit is how long compareLive waits for members to send the checksums of their live keys.
	limit time.Duration
}

// note records a member whose checksum could not be compared because of a compaction. It ignores other failures.
func (r *recheck) note(a hashAnswer) {
	switch {
	case a.err == nil:
		r.otherCompaction = append(r.otherCompaction, a.id)
	case errors.Is(a.err, mvcc.ErrCompacted):
		r.compactedPast = append(r.compactedPast, a.id)
	}
}

// compareLive compares the given members by a hash of the keys that exist at c.Revision. It waits for their answers
// until the timeout, and returns the updated comparison. It does nothing if c already shows that a member differs from
// the majority.
func (cp *comparer) compareLive(
	ctx context.Context, c Comparison, ids []uint64, timeout time.Duration,
) (Comparison, error) {
	if len(c.Different) > 0 && !c.IsTie() || len(ids) == 0 {
		return c, nil
	}
	agreeing := c.Compared
	// The first comparison, which covered old versions too, found no majority. The members in ids could break the tie,
	// but can be compared only by their live keys. So compare everyone by live keys.
	if c.IsTie() {
		agreeing = []uint64{cp.id.MemberID}
		ids = slices.DeleteFunc(slices.Concat(ids, c.Compared), func(id uint64) bool { return id == cp.id.MemberID })
	}
	answers, err := cp.askLive(ctx, ids, c.Revision, timeout)
	if err != nil || len(answers) == 0 {
		return c, err
	}
	own, err := cp.hasher.hashLive(ctx, c.Revision)
	if err != nil || own.CompactRevision > c.Revision {
		return c, err
	}
	hashes := map[uint64]uint32{}
	for _, id := range agreeing {
		hashes[id] = own.Hash
	}
	for id, theirs := range answers {
		if theirs.CompactRevision <= c.Revision {
			hashes[id] = theirs.Hash
		} else if now, err := cp.reads.readIndex(ctx); err == nil && theirs.CompactRevision > now {
			// The other member sent no hash, because it has compacted a revision that the cluster has not even reached.
			// Its data must be wrong. Make up a mismatching hash, so that it is reported as different.
			hashes[id] = ^own.Hash
		}
	}
	different := outvoted(hashes)
	wasTied := func(id uint64) bool { return slices.Contains(c.Compared, id) }
	if c.IsTie() && (len(hashes) <= len(ids) || !slices.ContainsFunc(different, wasTied)) {
		// The earlier comparison, c, was a tie. The live keys did not break that tie, so keep c. Either a member did
		// not answer, or the tied members all have the majority's live keys.
		return c, nil
	}
	c.Compared, c.Different = slices.Sorted(maps.Keys(hashes)), different
	c.Missing = slices.DeleteFunc(c.Missing, func(id uint64) bool { return slices.Contains(c.Compared, id) })
	return c, nil
}

// askLive asks the given members for their checksums of the keys that exist at rev. The result omits members that
// fail or do not answer within the time limit.
func (cp *comparer) askLive(ctx context.Context, ids []uint64, rev int64, limit time.Duration) (map[uint64]HashResult, error) {
	payload, err := json.Marshal(liveHashRequest{rev})
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	var mu sync.Mutex
	var calls sync.WaitGroup
	answers := map[uint64]HashResult{}
	for _, id := range ids {
		calls.Go(func() {
			var res HashResult
			if reply, err := cp.network.callMember(ctx, id, methodHash, payload); err == nil && json.Unmarshal(reply, &res) == nil {
				mu.Lock()
				defer mu.Unlock()
				answers[id] = res
			}
		})
	}
	calls.Wait()
	return answers, nil
}
