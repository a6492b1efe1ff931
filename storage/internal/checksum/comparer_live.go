package checksum

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// The normal checksum includes old versions of keys. So it cannot compare two members that have compacted at different
// revisions. This file has the fallback for such members: a checksum of only the live keys, that is, the keys and
// values that a read at the compared revision returns.

// liveHashRequest asks another member for a checksum of the keys that exist at Revision, without their older versions.
// Its JSON is part of the peer protocol.
type liveHashRequest struct {
	Revision int64 `json:"live_at"`
}

// recheck holds the members that compareAt could not compare, because their compacted revision differs.
type recheck struct {
	// otherCompaction lists the members that can read the compared revision, but have a different compacted revision.
	otherCompaction []uint64
	// compactedPast lists the members that have compacted past the compared revision.
	compactedPast []uint64
	// timeout is how long compareLive waits for members to send the checksums of their live keys.
	timeout time.Duration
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

// compareLive extends the comparison c to the members in ids, which were skipped because they had compacted at a
// different revision. It hashes only the keys that exist at c.Revision, so compactions do not matter. If c has already
// identified a corrupt member, c is returned unchanged.
func (cp *Comparer) compareLive(
	ctx context.Context, c Comparison, ids []uint64, timeout time.Duration,
) (Comparison, error) {
	if (len(c.Different) > 0 && !c.IsTie()) || len(ids) == 0 {
		return c, nil
	}
	agreeing := c.Compared
	// If no checksum had a majority in the first comparison, compare all members, not just those in ids.
	if c.IsTie() {
		agreeing = []uint64{cp.env.ID.MemberID}
		ids = slices.DeleteFunc(slices.Concat(ids, c.Compared), func(id uint64) bool { return id == cp.env.ID.MemberID })
	}
	answers := cp.askLive(ctx, ids, c.Revision, timeout)
	if len(answers) == 0 {
		return c, nil
	}
	local, err := cp.hasher.hashLive(ctx, c.Revision)
	if err != nil || local.CompactRevision > c.Revision {
		return c, err
	}
	hashes := map[uint64]uint32{}
	for _, id := range agreeing {
		hashes[id] = local.Hash
	}
	for id, remote := range answers {
		if remote.CompactRevision <= c.Revision {
			hashes[id] = remote.Hash
		} else if now, err := cp.cfg.ReadIndex(ctx); err == nil && remote.CompactRevision > now {
			// The other member has compacted at a revision that the cluster has not reached, so its data is wrong.
			// Record a checksum for it that cannot match ours.
			hashes[id] = ^local.Hash
		}
	}
	different := outvoted(hashes)
	wasTied := func(id uint64) bool { return slices.Contains(c.Compared, id) }
	if c.IsTie() && (len(hashes) <= len(ids) || !slices.ContainsFunc(different, wasTied)) {
		// The first comparison found no majority, and this second one does not settle which side is wrong. Keep the
		// first result.
		return c, nil
	}
	c.Compared = slices.Sorted(maps.Keys(hashes))
	c.Different = different
	c.Missing = slices.DeleteFunc(c.Missing, func(id uint64) bool { return slices.Contains(c.Compared, id) })
	return c, nil
}

// askLive asks the given members for their checksums of the keys that exist at rev. The result omits members that fail
// or time out.
func (cp *Comparer) askLive(ctx context.Context, ids []uint64, rev int64, timeout time.Duration) map[uint64]HashResult {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	var mu sync.Mutex
	var calls sync.WaitGroup
	answers := map[uint64]HashResult{}
	for _, id := range ids {
		calls.Go(func() {
			if res, err := cp.hashOf(ctx, id, liveHashRequest{rev}); err == nil {
				mu.Lock()
				defer mu.Unlock()
				answers[id] = res
			}
		})
	}
	calls.Wait()
	return answers
}
