package peer

import (
	"errors"
	"net"
	"slices"
	"sync"
	"time"
)

// At most maxRefusals refused connections are logged per refusalPeriod.
const (
	refusalPeriod = time.Minute
	maxRefusals   = 16
)

var errHandshake = errors.New("peer: the TLS handshake failed")

// refusals is a rate limiter for log lines about refused connections. Each pair of host and reason is logged at most
// once per refusalPeriod.
type refusals struct {
	mu      sync.Mutex // mu guards the fields below. No other lock is taken while it is held.
	began   time.Time
	logged  []refusal
	skipped int
}

type refusal struct{ host, reason string }

// allow reports whether to log a refusal, and how many refusals were suppressed since the last logged one.
func (r *refusals) allow(now time.Time, from net.Addr, reason error) (skipped int, ok bool) {
	host, _, _ := net.SplitHostPort(from.String()) // host is empty for a Unix socket.
	key := refusal{host, reason.Error()}
	r.mu.Lock()
	defer r.mu.Unlock()
	if now.Sub(r.began) >= refusalPeriod {
		r.began = now
		r.logged = nil
	}
	if len(r.logged) == maxRefusals || slices.Contains(r.logged, key) {
		r.skipped++
		return 0, false
	}
	r.logged = append(r.logged, key)
	skipped, r.skipped = r.skipped, 0
	return skipped, true
}
