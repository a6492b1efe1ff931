package auth

import (
	"maps"
	"sync"
	"time"
)

// maxTokens limits the cache of verified tokens. A token that does not fit is verified again on each use.
const maxTokens = 1 << 16

// sweepInterval is the minimum time between two sweeps for expired tokens.
const sweepInterval = 10 * time.Second

// tokenCache holds verified tokens.
type tokenCache[T any] struct {
	mu     sync.RWMutex // guards the fields below. No other lock is taken while it is held
	tokens map[string]T
	swept  time.Time
}

func (c *tokenCache[T]) get(token string) (T, bool) {
	c.mu.RLock()
	defer c.mu.RUnlock()
	v, ok := c.tokens[token]
	return v, ok
}

func (c *tokenCache[T]) forget(token string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.tokens, token)
}

// put caches a token. It also evicts invalid tokens, at most once per sweepInterval.
func (c *tokenCache[T]) put(token string, v T, now time.Time, isValid func(T) bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.tokens == nil {
		c.tokens = map[string]T{}
	}
	if now.Sub(c.swept) >= sweepInterval {
		c.swept = now
		maps.DeleteFunc(c.tokens, func(_ string, v T) bool { return !isValid(v) })
	}
	if len(c.tokens) < maxTokens {
		c.tokens[token] = v
	}
}
