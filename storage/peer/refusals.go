package peer

import (
	"errors"
	"net"
	"slices"
	"sync"
	"time"
)

// The log gets at most maxRefusals lines about refused connections in a refusalPeriod.
const (
	refusalPeriod = time.Minute
	maxRefusals   = 16
)

var errHandshake = errors.New("peer: the TLS handshake failed")

// refusals decides which refused connections are logged: one for each host and reason in a period.
// A refused member tries again twice a second, for as long as it runs.
type refusals struct {
	mu      sync.Mutex // guards the fields below. No other lock is taken while it is held
	began   time.Time
	logged  []refusal
	skipped int
}

type refusal struct{ host, reason string }

// allow reports whether to log a refusal, and how many were left out since the last line.
func (r *refusals) allow(now time.Time, from net.Addr, reason error) (skipped int, ok bool) {
	host, _, _ := net.SplitHostPort(from.String()) // A Unix socket has none.
	this := refusal{host, reason.Error()}
	r.mu.Lock()
	defer r.mu.Unlock()
	if now.Sub(r.began) >= refusalPeriod {
		r.began, r.logged = now, nil
	}
	if len(r.logged) == maxRefusals || slices.Contains(r.logged, this) {
		r.skipped++
		return 0, false
	}
	r.logged = append(r.logged, this)
	skipped, r.skipped = r.skipped, 0
	return skipped, true
}
