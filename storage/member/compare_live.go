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

// The checksums of members that are compacted at different revisions can't be compared. Usually that
// passes in a moment, but members that began with different states stay so. They are compared by the keys
// that are live at a revision, which no compaction up to there changes.

// liveQuestion is the payload of methodHash that asks for the checksum of the live keys. Older versions
// answer it with an error. Part of the protocol between members.
type liveQuestion struct {
	Revision int64 `json:"live_at"`
}

// recheck has the members that compareAt has missed because of their compaction.
type recheck struct {
	// unlike still have the compared revision; beyond have compacted it away.
	unlike, beyond []uint64
	// limit is how long they may take for another checksum.
	limit time.Duration
}

// note takes an answer that could not be compared.
func (r *recheck) note(a hashAnswer) {
	switch {
	case a.err == nil:
		r.unlike = append(r.unlike, a.id)
	case errors.Is(a.err, mvcc.ErrCompacted):
		r.beyond = append(r.beyond, a.id)
	}
}

// compareLive adds missing members to a comparison that has found no difference. They may take
// as long as limit.
func (m *Member) compareLive(ctx context.Context, c Comparison, ids []uint64, limit time.Duration) (Comparison, error) {
	if len(c.Different) > 0 || len(ids) == 0 {
		return c, nil
	}
	answers, err := m.askLive(ctx, ids, c.Revision, limit)
	if err != nil || len(answers) == 0 {
		return c, err
	}
	own, err := m.hashLive(ctx, c.Revision)
	if err != nil || own.CompactRevision > c.Revision {
		return c, err
	}
	hashes := map[uint64]uint32{}
	for _, id := range c.Compared {
		hashes[id] = own.Hash
	}
	for id, theirs := range answers {
		if theirs.CompactRevision <= c.Revision {
			hashes[id] = theirs.Hash
		} else if now, err := m.ReadIndex(ctx); err == nil && theirs.CompactRevision > now {
			hashes[id] = ^own.Hash // It is compacted at a revision that the cluster has never had.
		}
	}
	c.Compared, c.Different = slices.Sorted(maps.Keys(hashes)), outvoted(hashes)
	c.Missing = slices.DeleteFunc(c.Missing, func(id uint64) bool { return slices.Contains(c.Compared, id) })
	return c, nil
}

// askLive returns hashLive of the members that answer within limit.
func (m *Member) askLive(ctx context.Context, ids []uint64, rev int64, limit time.Duration) (map[uint64]HashResult, error) {
	question, err := json.Marshal(liveQuestion{rev})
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
			if reply, err := m.callMember(ctx, id, methodHash, question); err == nil && json.Unmarshal(reply, &res) == nil {
				mu.Lock()
				defer mu.Unlock()
				answers[id] = res
			}
		})
	}
	calls.Wait()
	return answers, nil
}

// hashLive returns the checksum of the keys that are live at rev. If rev is compacted, the result has only
// the compacted revision.
func (m *Member) hashLive(ctx context.Context, rev int64) (HashResult, error) {
	return m.hashAt(ctx, rev, func(ctx context.Context, rev int64) (hash uint32, compacted int64, err error) {
		err = m.storesAside(func(stores []*mvcc.Store) (err error) {
			hash, compacted, err = mvcc.HashKV(ctx, stores, rev, max(rev, m.compactedFor()))
			return err
		})
		if compacted := m.compactedFor(); errors.Is(err, mvcc.ErrCompacted) && compacted > rev {
			return 0, compacted, nil
		}
		return hash, compacted, err
	})
}
