package member

import (
	"context"
	"encoding/binary"
	"errors"
	"sync"
	"time"

	"github.com/pebbledash/pebbledash/storage/peer"
)

// clocks tracks how far the other members' clocks differ from ours. To check whether an auth token has expired, we need
// the current time on the member that issued the token.
type clocks struct {
	*env
	network *network

	mu sync.Mutex // guards the map below; no other lock is taken while it is held
	// offsets maps a peer's ID to how far that peer's clock is ahead of ours.
	offsets map[uint64]time.Duration
}

// TimeOf returns the current time on the given member. It returns false for a peer whose clock has not been measured
// yet.
func (m *Member) TimeOf(id uint64) (time.Time, bool) { return m.clocks.timeOf(id) }

func (ck *clocks) timeOf(id uint64) (time.Time, bool) {
	if id == ck.id.MemberID {
		return ck.now(), true
	}
	ck.mu.Lock()
	offset, ok := ck.offsets[id]
	ck.mu.Unlock()
	return ck.now().Add(offset), ok
}

// fetchOffset asks a connected member for its time, and records the offset.
func (ck *clocks) fetchOffset(ctx context.Context, id uint64) error {
	offset, err := ck.measureOffset(ctx, id)
	if err != nil {
		return err
	}
	ck.mu.Lock()
	defer ck.mu.Unlock()
	ck.offsets[id] = offset
	return nil
}

// measureOffset returns how far another member's clock is ahead of this member's.
func (ck *clocks) measureOffset(ctx context.Context, id uint64) (time.Duration, error) {
	ctx, cancel := context.WithTimeout(ctx, ck.cfg.electionTimeout())
	defer cancel()
	asked := ck.now()
	reply, err := ck.network.peers.Call(ctx, id, methodTime, nil)
	if _, refused := errors.AsType[*peer.RemoteError](err); refused {
		// Pebbledash's first release lacks methodTime. Assume that the clocks agree.
		return 0, nil
	}
	if err != nil {
		return 0, err
	}
	if len(reply) != 8 {
		return 0, errors.New("member: another member sent a malformed response when asked for its time")
	}
	// Assume that the other member read its clock halfway through the call.
	midpoint := asked.Add(ck.now().Sub(asked) / 2)
	return time.Unix(0, int64(binary.BigEndian.Uint64(reply))).Sub(midpoint), nil
}

// serve handles the peer RPC methodTime. It returns this member's encoded time.
func (ck *clocks) serve() []byte {
	return binary.BigEndian.AppendUint64(nil, uint64(ck.now().UnixNano()))
}
