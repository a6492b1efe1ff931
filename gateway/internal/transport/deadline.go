package transport

import (
	"context"
	"time"

	"google.golang.org/grpc/status"
)

// deadlines cancels a connection's calls when they expire. It uses one timer, which is set to the earliest deadline.
type deadlines struct {
	// next is the time at which the timer fires. It is zero if the timer is not set.
	next time.Time
	// earliestScan is the earliest time at which the calls may be scanned for expired deadlines again (see scanPause).
	earliestScan time.Time
	timer        *time.Timer
	stopped      bool
}

// now returns the system time, because the deadlines of contexts and sockets refer to the system clock.
func now() time.Time { return time.Now() } //nolint:forbidigo // Deadlines need the real clock.

// scanPause keeps deadline scans from hogging conn.mu. After a scan of n calls, the next scan waits at least
// n*scanPause.
const scanPause = 500 * time.Nanosecond

func (d *deadlines) addLocked(c *conn, at time.Time) {
	if at.Before(d.earliestScan) {
		at = d.earliestScan
	}
	if d.stopped || (!d.next.IsZero() && !at.Before(d.next)) {
		return
	}
	d.next = at
	wait := at.Sub(now())
	if d.timer == nil {
		d.timer = time.AfterFunc(wait, c.expire)
	} else {
		d.timer.Reset(wait)
	}
}

func (d *deadlines) stopLocked() {
	d.stopped = true
	if d.timer != nil {
		d.timer.Stop()
	}
}

// expire cancels the calls whose deadline has passed. It also runs the [Call.OnEnd] callbacks that are due.
func (c *conn) expire() {
	scanTime := now()
	var expired, late []*Call
	c.mu.Lock()
	c.deadlines.next = time.Time{}
	var next time.Time
	wait := func(at time.Time) {
		if !at.IsZero() && (next.IsZero() || at.Before(next)) {
			next = at
		}
	}
	passed := func(at time.Time) bool { return !at.IsZero() && !at.After(scanTime) }
	for _, s := range c.calls {
		switch {
		case s.expired:
		case passed(s.deadline) && s.running:
			s.expired = true
			expired = append(expired, s)
		case passed(s.deadline): // No handler is running that could end the call, so end it here.
			s.expired = true
			s.endLocked(status.FromContextError(context.DeadlineExceeded))
		default:
			if passed(s.timeLimit) {
				s.timeLimit = time.Time{}
				late = append(late, s)
			}
			wait(s.deadline)
			wait(s.timeLimit)
		}
	}
	c.deadlines.earliestScan = now().Add(time.Duration(len(c.calls)) * scanPause)
	if !next.IsZero() {
		c.deadlines.addLocked(c, next)
	}
	for _, s := range expired {
		if s.drained != nil {
			s.drained.Broadcast()
		}
	}
	c.mu.Unlock()
	for _, s := range expired {
		s.cancelHandler(context.DeadlineExceeded)
	}
	for _, s := range late {
		// This only tells the handler that its time is up. The handler remains responsible for answering the call.
		s.notifyEnded(ErrTimeLimit)
	}
	c.flushAsync()
}
