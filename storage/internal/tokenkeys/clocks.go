package tokenkeys

import (
	"context"
	"encoding/binary"
	"errors"
	"sync"
	"time"

	"github.com/pebbledash/pebbledash/storage/internal/link"
	"github.com/pebbledash/pebbledash/storage/internal/node"
	"github.com/pebbledash/pebbledash/storage/internal/peerapi"
)

// Clocks tracks how far the other members' clocks differ from ours. To check whether an auth token has expired, we need
// the current time on the member that issued the token.
type Clocks struct {
	env     *node.Env
	network *link.Network

	mu sync.Mutex // guards the map below; no other lock is taken while it is held
	// offsets maps a peer's ID to how far that peer's clock is ahead of ours.
	offsets map[uint64]time.Duration
}

// NewClocks returns Clocks that know only this member's time.
func NewClocks(env *node.Env, network *link.Network) *Clocks {
	return &Clocks{env: env, network: network, offsets: map[uint64]time.Duration{}}
}

// TimeOf returns the current time on the given member. It returns false for a peer whose clock has not been measured
// yet.
func (ck *Clocks) TimeOf(id uint64) (time.Time, bool) {
	if id == ck.env.ID.MemberID {
		return ck.env.Now(), true
	}
	ck.mu.Lock()
	offset, ok := ck.offsets[id]
	ck.mu.Unlock()
	return ck.env.Now().Add(offset), ok
}

// FetchOffset asks a connected member for its time, and records the offset.
func (ck *Clocks) FetchOffset(ctx context.Context, id uint64) error {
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
func (ck *Clocks) measureOffset(ctx context.Context, id uint64) (time.Duration, error) {
	ctx, cancel := context.WithTimeout(ctx, ck.env.ElectionTimeout())
	defer cancel()
	asked := ck.env.Now()
	reply, err := ck.network.Peers().Call(ctx, id, peerapi.MethodTime, nil)
	if err != nil {
		return 0, err
	}
	if len(reply) != 8 {
		return 0, errors.New("member: another member sent a malformed response when asked for its time")
	}
	// Assume that the other member read its clock halfway through the call.
	midpoint := asked.Add(ck.env.Now().Sub(asked) / 2)
	return time.Unix(0, int64(binary.BigEndian.Uint64(reply))).Sub(midpoint), nil
}

// Serve handles the peer RPC peerapi.MethodTime. It returns this member's encoded time.
func (ck *Clocks) Serve() []byte {
	return binary.BigEndian.AppendUint64(nil, uint64(ck.env.Now().UnixNano()))
}
