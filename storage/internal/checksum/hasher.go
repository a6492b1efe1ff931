package checksum

import (
	"context"
	"errors"
	"sync"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/internal/compaction"
	"github.com/pebbledash/pebbledash/storage/internal/node"
	"github.com/pebbledash/pebbledash/storage/internal/replica"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// HasherConfig configures a [Hasher].
type HasherConfig struct {
	// AwaitReady waits until the member is ready to serve.
	AwaitReady func(context.Context) error
	// HashSeconds and HashKVSeconds receive the durations of Hash and HashKV.
	HashSeconds, HashKVSeconds prometheus.Observer
}

// Hasher computes checksums of this member's keys.
type Hasher struct {
	env         *node.Env
	replicas    *replica.Set
	compactions *compaction.Queue
	scrubber    *compaction.Scrubber
	cfg         HasherConfig

	shared sharedHashes
}

// NewHasher returns a Hasher of the replicas' keys.
func NewHasher(env *node.Env, replicas *replica.Set, compactions *compaction.Queue, scrubber *compaction.Scrubber, cfg HasherConfig) *Hasher {
	return &Hasher{env: env, replicas: replicas, compactions: compactions, scrubber: scrubber, cfg: cfg}
}

// HashResult is a checksum of the store; see mvcc.Store.HashKV.
type HashResult struct {
	Hash uint32
	// Revision is the store's current revision. HashRevision is the last revision that the hash covers.
	Revision, HashRevision, CompactRevision int64
}

// HashKV returns a checksum of this member's key versions up to rev. A rev of 0 means the newest revision.
//
// If the last compaction was at exactly rev, HashKV returns the checksum from before that compaction, as etcd does.
// That checksum relies on data in memory, so the same call returns a different checksum after a restart.
func (hs *Hasher) HashKV(ctx context.Context, rev int64) (HashResult, error) {
	began := hs.env.Clock.Now()
	res, err := hs.hashAt(ctx, rev, hs.hashWithTail)
	hs.cfg.HashKVSeconds.Observe(hs.env.Clock.Since(began).Seconds())
	return res, err
}

// hashNow returns a checksum of the key versions up to rev. It always hashes the current state, whereas [Hasher.HashKV]
// can return the checksum from before the last compaction.
func (hs *Hasher) hashNow(ctx context.Context, rev int64) (HashResult, error) {
	return hs.hashAt(ctx, rev, hs.hashCopy)
}

// hashCopy returns a checksum of the key versions up to rev. It scans a copy of the state with a separate block cache,
// to avoid polluting the main cache.
func (hs *Hasher) hashCopy(ctx context.Context, rev int64) (hash uint32, compacted int64, err error) {
	err = hs.replicas.WithCopiedStores(func(stores []*mvcc.Store) (err error) {
		// Read the compacted revision after copying the stores, so that it covers every compaction in the copy.
		hash, compacted, err = mvcc.HashKV(ctx, stores, rev, hs.replicas.MaxCompacted())
		return err
	})
	return hash, compacted, err
}

// hashWithTail computes the checksum for [Hasher.HashKV].
func (hs *Hasher) hashWithTail(ctx context.Context, rev int64) (hash uint32, compacted int64, err error) {
	for {
		last := hs.compactions.LastEffective()
		if rev == last {
			// The last compaction was at rev. In this case etcd's checksum includes the versions that the compaction
			// freed. The scrubber hashes those versions before deleting them, so wait for the scrubber to finish.
			if err := hs.scrubber.Wait(ctx, rev); err != nil {
				return 0, 0, err
			}
			if t := hs.scrubber.Tail(); t != nil && t.To == rev {
				err = hs.replicas.WithCopiedStores(func(stores []*mvcc.Store) (err error) {
					hash, err = t.HashKV(ctx, stores, hs.replicas.MaxCompacted)
					return err
				})
				return hash, t.From, err
			}
		}
		hash, compacted, err = hs.hashCopy(ctx, rev)
		if compacted != rev || last == rev || err != nil {
			return hash, compacted, err
		}
		// The store was compacted at rev while we were hashing. Retry, so that the rev == last case above handles it.
	}
}

func (hs *Hasher) hashAt(
	ctx context.Context, rev int64, hashOf func(context.Context, int64) (uint32, int64, error),
) (HashResult, error) {
	if err := hs.cfg.AwaitReady(ctx); err != nil {
		return HashResult{}, err
	}
	// After one group has installed a raft snapshot, the compacted revision can be above the current revision.
	newest := func() int64 { return max(hs.replicas.Line.Current(), hs.replicas.MaxCompacted()) }
	currentRev := newest()
	if rev > currentRev {
		return HashResult{}, mvcc.ErrFutureRevision
	}
	if rev <= 0 {
		res, err := hs.hashAt(ctx, currentRev, hashOf)
		if now := newest(); errors.Is(err, mvcc.ErrCompacted) && now > currentRev {
			return hs.hashAt(ctx, now, hashOf) // The revision was compacted meanwhile. Retry at the newest one.
		}
		return res, err
	}
	// Apply the timeout only to this wait. The hashing that follows reads all keys, and may take arbitrarily long.
	wait, cancel := hs.env.WithRequestTimeout(ctx)
	defer cancel()
	if err := hs.replicas.Line.WaitClosed(wait, rev); err != nil {
		return HashResult{}, hs.env.Cause(wait)
	}
	if !hs.env.Hold() {
		return HashResult{}, group.ErrStopped
	}
	defer hs.env.Release()
	hash, compacted, err := hashOf(hs.env.UntilStop(ctx), rev)
	if err != nil {
		return HashResult{}, err
	}
	if compacted == 0 {
		compacted = -1 // etcd reports -1 before the first compaction.
	}
	return HashResult{Hash: hash, Revision: hs.replicas.Line.Current(), HashRevision: rev, CompactRevision: compacted}, nil
}

// Hash returns a checksum of all versions that are not compacted. It also returns the store's revision.
func (hs *Hasher) Hash(ctx context.Context) (uint32, int64, error) {
	began := hs.env.Clock.Now()
	res, err := hs.hashNow(ctx, 0)
	hs.cfg.HashSeconds.Observe(hs.env.Clock.Since(began).Seconds())
	return res.Hash, res.Revision, err
}

// hashLive returns the checksum of the keys that exist at rev. If the store has been compacted past rev, the result has
// no checksum, and its CompactRevision is greater than rev.
func (hs *Hasher) hashLive(ctx context.Context, rev int64) (HashResult, error) {
	return hs.hashAt(ctx, rev, func(ctx context.Context, rev int64) (hash uint32, compacted int64, err error) {
		err = hs.replicas.WithCopiedStores(func(stores []*mvcc.Store) (err error) {
			hash, compacted, err = mvcc.HashKV(ctx, stores, rev, max(rev, hs.replicas.MaxCompacted()))
			return err
		})
		if compacted := hs.replicas.MaxCompacted(); errors.Is(err, mvcc.ErrCompacted) && compacted > rev {
			return 0, compacted, nil
		}
		return hash, compacted, err
	})
}

// sharedHashes computes a checksum only once for concurrent callers. This helps when the whole cluster restarts,
// because all members then ask each other for the same checksum.
type sharedHashes struct {
	mu      sync.Mutex // guards the map below, and sharedHash.callers
	running map[hashSpan]*sharedHash
}

// hashSpan is the range of revisions that a checksum covers.
type hashSpan struct{ compacted, revision int64 }

type sharedHash struct {
	*engine.Task
	result  HashResult
	callers int
	cancel  context.CancelFunc
}

// do returns the result of calling compute(). Concurrent calls for the same span share one run, which is cancelled once
// no caller is waiting.
func (s *sharedHashes) do(ctx context.Context, span hashSpan, compute func(context.Context) (HashResult, error)) (HashResult, error) {
	s.mu.Lock()
	h := s.running[span]
	if h == nil {
		shared, cancel := context.WithCancel(context.WithoutCancel(ctx))
		h = &sharedHash{cancel: cancel}
		h.Task = engine.StartTask(func() (err error) {
			h.result, err = compute(shared)
			return err
		})
		if s.running == nil {
			s.running = map[hashSpan]*sharedHash{}
		}
		s.running[span] = h
	}
	h.callers++
	s.mu.Unlock()
	defer func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		if h.callers--; h.callers == 0 {
			h.cancel()
			delete(s.running, span)
		}
	}()
	select {
	case <-h.Done():
		return h.result, h.Wait()
	case <-ctx.Done():
		return HashResult{}, ctx.Err()
	}
}

// hashShared returns a checksum of the versions up to rev. Identical concurrent calls share one computation.
func (hs *Hasher) hashShared(ctx context.Context, rev int64) (HashResult, error) {
	return hs.shared.do(ctx, hashSpan{hs.replicas.Space.Compacted(), rev}, func(ctx context.Context) (HashResult, error) {
		return hs.hashNow(ctx, rev)
	})
}
