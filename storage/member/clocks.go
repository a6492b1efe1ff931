package member

import (
	"context"
	"encoding/binary"
	"errors"
	"sync"
	"time"

	"github.com/pebbledash/pebbledash/storage/peer"
)

// clocks tracks the offsets of the other members' clocks. Wall clocks differ, and may be set at any time. So each
// member reads its wall clock at startup, adds the monotonic time since then, and reports the result to the others
// when they connect. A timestamp that a member has made is compared only with that member's clock.
type clocks struct {
	*env
	network *network

	mu sync.Mutex // guards ahead; no lock is taken after it
	// ahead maps each member's ID to how far its clock is ahead of this member's.
	ahead map[uint64]time.Duration
}

// TimeOf returns the current time on the member with the given ID, which may be this member. It returns false if
// this member has not been connected to that member since it started.
func (m *Member) TimeOf(id uint64) (time.Time, bool) { return m.clocks.timeOf(id) }

func (ck *clocks) timeOf(id uint64) (time.Time, bool) {
	if id == ck.id.MemberID {
		return ck.now(), true
	}
	ck.mu.Lock()
	ahead, ok := ck.ahead[id]
	ck.mu.Unlock()
	return ck.now().Add(ahead), ok
}

// learn asks a connected member for its time, and records the offset.
func (ck *clocks) learn(ctx context.Context, id uint64) error {
	ahead, err := ck.ask(ctx, id)
	if err != nil {
		return err
	}
	ck.mu.Lock()
	defer ck.mu.Unlock()
	if ck.ahead == nil {
		ck.ahead = map[uint64]time.Duration{}
	}
	ck.ahead[id] = ahead
	return nil
}

// ask returns how far another member's time is ahead of this member's. Members of the first release do not implement
// methodTime. They use their wall clocks, so their offset is taken to be 0.
func (ck *clocks) ask(ctx context.Context, id uint64) (time.Duration, error) {
	ctx, cancel := context.WithTimeout(ctx, ck.cfg.electionTimeout())
	defer cancel()
	asked := ck.now()
	reply, err := ck.network.peers.Call(ctx, id, methodTime, nil)
	var unknown *peer.RemoteError
	if errors.As(err, &unknown) {
		return 0, nil
	}
	if err != nil {
		return 0, err
	}
	if len(reply) != 8 {
		return 0, errors.New("member: bad answer to a time request")
	}
	// Assume that the other member read its clock halfway through the call.
	between := asked.Add(ck.now().Sub(asked) / 2)
	return time.Unix(0, int64(binary.BigEndian.Uint64(reply))).Sub(between), nil
}

// serve returns this member's encoded time. It handles the request that ask sends.
func (ck *clocks) serve() []byte {
	return binary.BigEndian.AppendUint64(nil, uint64(ck.now().UnixNano()))
}
