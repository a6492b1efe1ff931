package tokenkeys

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/pebbledash/pebbledash/storage/internal/link"
	"github.com/pebbledash/pebbledash/storage/internal/node"
	"github.com/pebbledash/pebbledash/storage/internal/peerapi"
	"github.com/pebbledash/pebbledash/storage/peer"
)

// Ring holds the keys that sign users' tokens. Each member generates a new key daily, and shares it with the other
// members. A key is accepted for about two days. The keys are never written to disk, so no backup contains them.
type Ring struct {
	env       *node.Env
	network   *link.Network
	clocks    *Clocks
	isRemoved func(id uint64) bool

	mu sync.Mutex // guards the fields below; no other lock is taken while it is held
	// own holds this member's keys, the newest first.
	own []tokenKey
	// others holds the token keys last received from each peer, by member ID. Each list starts with the key that signs
	// new tokens.
	others map[uint64][][]byte
}

// NewRing returns a Ring with this member's first key. isRemoved reports whether a member has left the cluster. The
// caller must run [Ring.Loop].
func NewRing(clocks *Clocks, isRemoved func(id uint64) bool) *Ring {
	k := &Ring{env: clocks.env, network: clocks.network, clocks: clocks, isRemoved: isRemoved, others: map[uint64][][]byte{}}
	k.renew(k.env.Now())
	return k
}

// tokenKey is a key with which this member signs users' tokens.
type tokenKey struct {
	key []byte
	// activeFrom is the time at which the key becomes the signing key.
	activeFrom time.Time
}

const (
	tokenKeyBytes = 32
	// tokenKeyRotationPeriod is how long a member signs tokens with one key. The key is accepted for twice as long.
	tokenKeyRotationPeriod = 24 * time.Hour
	// tokenKeyActivationDelay is how long a member waits before it signs with a new key, so that the other members can
	// fetch the key first.
	tokenKeyActivationDelay = time.Hour
	// tokenKeyInterval is how often a member fetches the other members' token-signing keys.
	tokenKeyInterval = 10 * time.Minute
	// maxTokenKeys bounds the number of a member's token-signing keys. It allows for the previous, the current and the
	// next key.
	maxTokenKeys = 3
)

// renew creates this member's next token-signing key when it is due, and drops the member's expired keys.
func (k *Ring) renew(now time.Time) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if len(k.own) == 0 || !now.Before(k.own[0].activeFrom.Add(tokenKeyRotationPeriod-tokenKeyActivationDelay)) {
		key := tokenKey{make([]byte, tokenKeyBytes), now}
		if len(k.own) > 0 {
			key.activeFrom = now.Add(tokenKeyActivationDelay)
		}
		_, _ = rand.Read(key.key) // never fails
		k.own = slices.Insert(k.own, 0, key)
	}
	for i := 1; i < len(k.own); i++ {
		if !now.Before(k.own[i-1].activeFrom.Add(tokenKeyRotationPeriod)) {
			k.own = slices.Clip(k.own[:i])
		}
	}
}

// ownKeys returns this member's keys, starting with the current signing key.
func (k *Ring) ownKeys(now time.Time) [][]byte {
	k.mu.Lock()
	defer k.mu.Unlock()
	var keys [][]byte
	for _, key := range k.own {
		keys = append(keys, key.key)
	}
	if len(keys) > 1 && now.Before(k.own[0].activeFrom) {
		keys[0], keys[1] = keys[1], keys[0]
	}
	return keys
}

// Of returns a member's signing keys, the current key first. It returns nil if the keys are unknown, or the
// member was removed.
func (k *Ring) Of(id uint64) [][]byte {
	if id == k.env.ID.MemberID {
		return k.ownKeys(k.env.Now())
	}
	if k.isRemoved(id) {
		return nil
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.others[id]
}

// Loop periodically renews this member's token-signing keys, and fetches the other members' keys. It also measures the
// offset of each member's clock, because a token's expiry time is based on the clock of the member that issued the
// token.
func (k *Ring) Loop(ctx context.Context) {
	ticker := k.env.Clock.NewTicker(tokenKeyInterval)
	defer ticker.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C():
		}
		k.renew(k.env.Now())
		for _, id := range k.network.ConnectedMembers() {
			// Ignore errors, because the next tick tries again.
			_ = k.Fetch(ctx, id)
			_ = k.clocks.FetchOffset(ctx, id)
		}
	}
}

// Fetch asks another member for its token-signing keys, and caches them. A member that is too old to support the RPC is
// recorded as having no keys.
func (k *Ring) Fetch(ctx context.Context, id uint64) error {
	ctx, cancel := context.WithTimeout(ctx, k.env.ElectionTimeout())
	defer cancel()
	reply, err := k.network.Peers().Call(ctx, id, peerapi.MethodTokenKeys, nil)
	if _, refused := errors.AsType[*peer.RemoteError](err); err != nil && !refused {
		return err
	}
	var keys [][]byte
	if err == nil && len(reply)%tokenKeyBytes == 0 && len(reply) <= maxTokenKeys*tokenKeyBytes {
		keys = slices.Collect(slices.Chunk(reply, tokenKeyBytes))
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	k.others[id] = keys
	return nil
}

// Serve returns this member's token-signing keys, concatenated. Other members request them with Ring.Fetch.
func (k *Ring) Serve() []byte { return bytes.Join(k.ownKeys(k.env.Now()), nil) }
