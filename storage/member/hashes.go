package member

import (
	"context"
	"sync"
)

// sharedHashes lets concurrent callers share one walk over the keys. After a power cut all members
// ask each other for the same checksum at the same time.
type sharedHashes struct {
	mu      sync.Mutex // guards running, and the callers of each
	running map[hashSpan]*sharedHash
}

// hashSpan is the history that a checksum covers.
type hashSpan struct{ compacted, revision int64 }

type sharedHash struct {
	*task
	result  HashResult
	callers int
	cancel  context.CancelFunc
}

// do returns the result of hash, or of a running one for the same span. The context of hash ends when
// all callers have left.
func (s *sharedHashes) do(ctx context.Context, span hashSpan, hash func(context.Context) (HashResult, error)) (HashResult, error) {
	s.mu.Lock()
	h := s.running[span]
	if h == nil {
		shared, cancel := context.WithCancel(context.WithoutCancel(ctx))
		h = &sharedHash{cancel: cancel}
		h.task = aside(func() (err error) {
			h.result, err = hash(shared)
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
	case <-h.done:
		return h.result, h.err
	case <-ctx.Done():
		return HashResult{}, ctx.Err()
	}
}

// hashShared is hashNow for comparisons of members.
func (m *Member) hashShared(ctx context.Context, rev int64) (HashResult, error) {
	return m.hashes.do(ctx, hashSpan{m.Compacted(), rev}, func(ctx context.Context) (HashResult, error) {
		return m.hashNow(ctx, rev)
	})
}
