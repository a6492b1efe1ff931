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

// Full checksums are comparable only between members with the same compacted revision. That revision may keep differing
// if the members began with different states. The fallback is to compare only the live keys, which compaction does not
// affect.

// liveHashRequest asks methodHash for the checksum of the live keys. Older releases answer with an error. Its JSON is
// part of the peer protocol.
type liveHashRequest struct {
	Revision int64 `json:"live_at"`
}

// recheck holds the members that compareAt could not compare, because their compacted revision differs.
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

// compareLive adds the given members to c, by comparing the keys that exist at c.Revision. It does nothing if c already
// shows that a member differs from the majority.
func (cp *comparer) compareLive(
	ctx context.Context, c Comparison, ids []uint64, timeout time.Duration,
) (Comparison, error) {
	if len(c.Different) > 0 && !c.IsTie() || len(ids) == 0 {
		return c, nil
	}
	agreeing := c.Compared
	// The members in ids can break a tie only if everyone is compared by live keys.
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
			// The member has compacted a revision that the cluster has not reached, so report it as different.
			hashes[id] = ^own.Hash
		}
	}
	different := outvoted(hashes)
	wasTied := func(id uint64) bool { return slices.Contains(c.Compared, id) }
	if c.IsTie() && (len(hashes) <= len(ids) || !slices.ContainsFunc(different, wasTied)) {
		// The live keys did not break the tie: a member did not answer, or no tied member was outvoted.
		return c, nil
	}
	c.Compared, c.Different = slices.Sorted(maps.Keys(hashes)), different
	c.Missing = slices.DeleteFunc(c.Missing, func(id uint64) bool { return slices.Contains(c.Compared, id) })
	return c, nil
}

// askLive asks the given members for their checksums of the keys that exist at rev. It omits those that fail or time
// out.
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
