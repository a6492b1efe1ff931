package memory

import (
	"sync/atomic"
	"time"
)

// A reader is slow while it lags more than slowLag behind one that reads promptBytesPerSecond.
const (
	promptBytesPerSecond = 1 << 20
	slowLag              = time.Second
	// maxLag bounds the lag, so that a reader soon recovers from a long pause.
	maxLag = 2 * slowLag
)

// A Client is a connection, as the owner of claims. The zero value is ready to use.
type Client struct {
	// smallBytes is the sum of its small claims. Budget.mu guards it.
	smallBytes int
	// watchLag is the last lag of any of its watches, in nanoseconds. A new watch begins with it. So a slow reader that
	// resumes an ended watch does not take a small claim again.
	watchLag atomic.Int64
}

// fitsClientLocked reports whether the client may hold a small claim of the given size. The claim must leave as much room
// as it takes. So a burst of unread answers does not hold up the shorter ones of other callers behind the same proxy.
func (c *Claim) fitsClientLocked(bytes int) bool {
	if c.client == nil {
		return true
	}
	others := c.client.smallBytes
	if c.kind == kindSmall {
		others -= c.heldBytes * c.copies
	}
	return others == 0 || others+2*bytes*c.copies <= c.budget.totalBytes/4
}

func (c *Claim) isSlow() bool { return time.Duration(c.lag.Load()) > slowLag }

// yieldsLocked reports whether c lets the claims of other connections go first. It does so if it is for watches, and its
// connection holds a small claim already, or has last shown a slow reader.
func (c *Claim) yieldsLocked() bool {
	return c.isWatch && c.client != nil && (c.client.smallBytes > 0 || time.Duration(c.client.watchLag.Load()) > slowLag)
}

func (c *Claim) addLag(d time.Duration) {
	before := c.lag.Load()
	lag := min(max(before+int64(d), 0), int64(maxLag))
	if lag == before {
		return
	}
	c.lag.Store(lag)
	if c.isWatch && c.client != nil {
		c.client.watchLag.Store(lag)
	}
}

// Sent records that the client has read the given bytes.
func (c *Claim) Sent(bytes int) { c.addLag(-time.Duration(bytes) * time.Second / promptBytesPerSecond) }

// HasLag reports whether the client has lately been behind a prompt reader.
func (c *Claim) HasLag() bool { return c.lag.Load() > 0 }

// Rest records that there was nothing to send for the given time. So one pause does not make a quiet stream slow for good.
func (c *Claim) Rest(d time.Duration) { c.addLag(-d) }

// Lag records that the claim's data has waited for the client. If the client is slow, a small claim becomes spare. Lag
// reports whether the call must end, because that is not possible and other small claims wait.
func (c *Claim) Lag(waited time.Duration) (mustEnd bool) {
	c.addLag(waited)
	if !c.isSlow() || !c.isUsed.Load() {
		return false
	}
	c.lock()
	defer c.unlock()
	if c.heldBytes == 0 || c.kind != kindSmall {
		return false
	}
	if c.budget.fitsLocked(c, kindSpare, c.heldBytes) {
		c.holdLocked(kindSpare, c.heldBytes)
		return false
	}
	return c.budget.waiting[kindSmall].Len() > 0
}
