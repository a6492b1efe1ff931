package member

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/peer"
)

// tokenKeys has the keys with which the members sign users' tokens (storage/auth). Each member makes its own,
// and tells the others when they connect. The keys are in no file, and so in no backup. A leaked key is valid
// for at most two days: a member takes a new key every day, and forgets the previous one a day later.
type tokenKeys struct {
	*env
	network    *network
	membership *membership

	mu sync.Mutex // guards the fields below; no lock is taken after it
	// own has this member's keys, the newest first.
	own []tokenKey
	// others has the keys that each other member has sent last. It signs with the first.
	others map[uint64][][]byte
}

// tokenKey is one of this member's. It signs with it from that time on, until it has a newer one.
type tokenKey struct {
	key  []byte
	from time.Time
}

const (
	tokenKeyBytes = 32
	// tokenKeyLife is how long a member signs with a key, and how long it knows it after that.
	tokenKeyLife = 24 * time.Hour
	// tokenKeyAhead is how long before it signs with a key a member tells it to the others, which
	// ask every tokenKeyInterval.
	tokenKeyAhead    = time.Hour
	tokenKeyInterval = 10 * time.Minute
	// maxTokenKeys is how many a member can have: that before, the one it signs with, and the next.
	maxTokenKeys = 3
)

// renew makes the next of this member's keys if it is time, and forgets the oldest.
func (k *tokenKeys) renew(now time.Time) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if len(k.own) == 0 || !now.Before(k.own[0].from.Add(tokenKeyLife-tokenKeyAhead)) {
		key := tokenKey{make([]byte, tokenKeyBytes), now}
		if len(k.own) > 0 {
			key.from = now.Add(tokenKeyAhead)
		}
		_, _ = rand.Read(key.key) // never fails
		k.own = slices.Insert(k.own, 0, key)
	}
	for i := 1; i < len(k.own); i++ {
		if !now.Before(k.own[i-1].from.Add(tokenKeyLife)) {
			k.own = slices.Clip(k.own[:i])
		}
	}
}

// ofOwn returns this member's keys, that which it signs with first.
func (k *tokenKeys) ofOwn(now time.Time) [][]byte {
	k.mu.Lock()
	defer k.mu.Unlock()
	var keys [][]byte
	for _, key := range k.own {
		keys = append(keys, key.key)
	}
	if len(keys) > 1 && now.Before(k.own[0].from) {
		keys[0], keys[1] = keys[1], keys[0]
	}
	return keys
}

// TokenKeys returns what a member's tokens may be signed with, that which it signs with now
// first; nil if that is not known here, or it is a member no more.
func (m *Member) TokenKeys(id uint64) [][]byte { return m.tokenKeys.of(id) }

func (k *tokenKeys) of(id uint64) [][]byte {
	if id == k.id.MemberID {
		return k.ofOwn(k.now())
	}
	if k.membership.isRemoved(id) {
		return nil
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.others[id]
}

// HaveTokenKeys says whether every member has such keys, and will.
func (m *Member) HaveTokenKeys() bool { return m.Formats() >= group.TokenKeyFormats }

// loop makes new keys in time, and learns those of the others.
func (k *tokenKeys) loop(ctx context.Context) {
	ticker := k.cfg.Clock.NewTicker(tokenKeyInterval)
	defer ticker.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C():
		}
		k.renew(k.now())
		for _, id := range k.network.connectedMembers() {
			// It is asked again the next time.
			_ = k.learn(ctx, id)
		}
	}
}

// learn asks a member for its keys. One of the first version does not know the
// question, and has none.
func (k *tokenKeys) learn(ctx context.Context, id uint64) error {
	ctx, cancel := context.WithTimeout(ctx, k.cfg.electionTimeout())
	defer cancel()
	reply, err := k.network.peers.Call(ctx, id, methodTokenKeys, nil)
	var unknown *peer.RemoteError
	if err != nil && !errors.As(err, &unknown) {
		return err
	}
	var keys [][]byte
	if err == nil && len(reply)%tokenKeyBytes == 0 && len(reply) <= maxTokenKeys*tokenKeyBytes {
		keys = slices.Collect(slices.Chunk(reply, tokenKeyBytes))
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.others == nil {
		k.others = map[uint64][][]byte{}
	}
	k.others[id] = keys
	return nil
}

// serve answers learn: the keys one after another.
func (k *tokenKeys) serve() []byte { return bytes.Join(k.ofOwn(k.now()), nil) }
