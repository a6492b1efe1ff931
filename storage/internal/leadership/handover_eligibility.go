package leadership

import (
	"cmp"
	"context"
	"encoding/binary"
	"slices"
	"time"

	"github.com/pebbledash/pebbledash/pkg/wire"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/internal/peerapi"
)

// This file finds out how well another member would lead. A lagging member must not become the sequencer, because all
// requests would have to wait until that member has caught up (docs/protocol.md, section 3). And an election is only
// worth its cost if the new leader does better than the old one.

// fitness is a member's answer to peerapi.MethodAppliedIndexes.
type fitness struct {
	// applied holds each group's applied index, ordered by group ID.
	applied []uint64
	// logLatency is the duration of the member's recent log writes, or of a stalled flush.
	logLatency time.Duration
}

// encode returns varints: the indexes, and then the latency in nanoseconds. The encoding is part of the peer protocol.
func (f fitness) encode() (b []byte) {
	for _, index := range f.applied {
		b = binary.AppendUvarint(b, index)
	}
	return binary.AppendUvarint(b, uint64(f.logLatency))
}

// hasApplied reports whether the member has reached the given index in each group.
func (f fitness) hasApplied(indexes []uint64) bool {
	for i, index := range indexes {
		if f.applied[i] < index {
			return false
		}
	}
	return true
}

func decodeFitness(b []byte, groups int) (f fitness, ok bool) {
	r := wire.NewReader(b)
	for range groups {
		f.applied = append(f.applied, r.Uint())
	}
	f.logLatency = time.Duration(r.Int())
	if r.Err() != nil || f.logLatency < 0 {
		return fitness{}, false
	}
	return f, true
}

// ServeAppliedIndexes returns this member's encoded [fitness], or nil if it is unfit to become the sequencer.
func (ho *Handover) ServeAppliedIndexes() []byte {
	if !ho.replicas.HasAllReplicas() || ho.replicas.IsRestoring() {
		return nil
	}
	f := fitness{logLatency: max(ho.logs.Writer().Latency(), ho.flushStall())}
	for _, r := range ho.replicas.All {
		f.applied = append(f.applied, r.AppliedIndex())
	}
	return f.encode()
}

// flushStall returns the time for which a flush of the state has written nothing, if that is more than an election timeout.
// Shorter pauses are common under load.
func (ho *Handover) flushStall() time.Duration {
	if stalled := ho.state.DB().Debt(ho.env.Clock.Now()).Stalled; stalled >= ho.env.ElectionTimeout() {
		return stalled
	}
	return 0
}

// canBeSequencer reports whether another member is nearly caught up and is not stopping.
func (ho *Handover) canBeSequencer(ctx context.Context, id uint64) bool {
	_, ok := ho.askFitness(ctx, id)
	return ok
}

// askFitness is like canBeSequencer, and also returns the member's answer.
func (ho *Handover) askFitness(ctx context.Context, id uint64) (_ fitness, canBeSequencer bool) {
	if ho.network.IsLeaving(id) {
		return fitness{}, false
	}
	for _, r := range ho.replicas.All {
		if r.Laggards.NeedsSnapshot(id, r.Status().Term) {
			return fitness{}, false
		}
	}
	// Limit the wait, because a member that is slow to reply would be a slow sequencer.
	ctx, cancel := context.WithTimeout(ctx, ho.env.ElectionTimeout())
	defer cancel()
	reply, err := ho.network.Peers().Call(ctx, id, peerapi.MethodAppliedIndexes, nil)
	if err != nil {
		return fitness{}, false
	}
	f, ok := decodeFitness(reply, len(ho.replicas.All))
	for i, index := range f.applied {
		ok = ok && index+group.MaxLeadLag >= ho.replicas.All[i].AppliedIndex()
	}
	return f, ok
}

// betterVoter asks all other voters for their fitness. If at least n of them can be the sequencer and satisfy isBetter,
// it returns the one of these that has applied most: even a lag within group.MaxLeadLag can be many seconds of a slow
// disk. Otherwise it returns 0.
func (ho *Handover) betterVoter(ctx context.Context, n int, isBetter func(fitness) bool) uint64 {
	if !ho.network.CanElect() {
		return 0
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	others := ho.replicas.Core.Replicas().Without(ho.env.ID.MemberID).Voters
	answers := make(chan candidate, len(others))
	for _, id := range others {
		go func() {
			var c candidate
			if f, ok := ho.askFitness(ctx, id); ok && isBetter(f) {
				c.id = id
				for _, index := range f.applied {
					c.entries += index
				}
			}
			answers <- c
		}()
	}
	var better []candidate
	for range others {
		if c := <-answers; c.id != 0 {
			better = append(better, c)
		}
		if len(better) >= n {
			cancel()
		}
	}
	if len(better) < n {
		return 0
	}
	return slices.MinFunc(better, compareCandidates).id
}

// A candidate is a voter that may take over.
type candidate struct {
	id uint64
	// entries is the sum of the voter's indexes in the groups.
	entries uint64
}

// compareCandidates puts the candidate with the least lag first. The ID decides among equals, so that a repeated choice does
// not abort the transfer that is under way.
func compareCandidates(a, b candidate) int {
	return cmp.Or(cmp.Compare(b.entries, a.entries), cmp.Compare(a.id, b.id))
}

// isAhead reports whether the other member has applied more than this one in some group.
func (ho *Handover) isAhead(f fitness) bool {
	for i, index := range f.applied {
		if index > ho.replicas.All[i].AppliedIndex() {
			return true
		}
	}
	return false
}
