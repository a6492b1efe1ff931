package transport

import "context"

// When a connection is low on memory, its stalled calls time out sooner: after Config.WriteTimeout divided by
// shortTimeoutDivisor, but not before uploadStallTicks.
const shortTimeoutDivisor = 12

// resetStalledLocked resets the calls whose client has stopped reading or sending, and returns them.
func (c *conn) resetStalledLocked(deliveredOffset int64, now uint32) (stalled []*Call) {
	longTimeout := c.server.inTicks(c.server.cfg.WriteTimeout)
	shortTimeout := max(longTimeout/shortTimeoutDivisor, uploadStallTicks)
	streamed := 0 // total bytes queued for streamed answers that the client has stopped reading
	unclaimed := 0
	for _, s := range c.calls {
		if len(s.queue) > 0 && c.unreadForLocked(s, deliveredOffset, now) >= shortTimeout {
			streamed += s.unbudgetedBytesLocked()
			if s.answerClaim == nil {
				unclaimed += min(s.queued, maxCharge)
			}
		}
	}
	isTooMuchUnread := c.setUnreadLocked(unclaimed)
	for _, s := range c.calls {
		var idle uint32
		var underPressure, mayStay, mustYield bool
		isLate := len(s.queue) > 0 && s.writeDeadline != 0 && now >= s.writeDeadline
		code := codeInternal // If a reset has this error code, etcd's clients resume their watches.
		switch {
		case len(s.queue) > 0 && s.budget != nil:
			idle = c.unreadForLocked(s, deliveredOffset, now)
			underPressure = s.activeElem == nil && s.budget.waiting.Len() > 0
			mustYield = s.answerClaim != nil && s.answerClaim.Lag(c.server.tickLength) && idle > 0
		case len(s.queue) > 0:
			idle = c.unreadForLocked(s, deliveredOffset, now)
			underPressure = streamed > maxUnreadBytes
			mayStay = s.incoming != nil && !s.ending // As in etcd, a client may pause a watch indefinitely.
		case s.awaitsMemory:
			if now-s.progressAt >= longTimeout {
				s.endLocked(statusOf(c.server.cfg.ErrNoMemory))
			}
		case s.incoming == nil && !s.requestComplete && !s.ending && s.budgetElem == nil && s.uploadElem == nil:
			idle = now - s.progressAt
			underPressure = c.incompleteBytes > maxIncompleteBytes/2 ||
				(idle >= shortTimeout && s.requestClaim != nil && c.server.cfg.Memory.HasWaitingUploads())
			code = codeRefused
			if idle >= uploadStallTicks {
				c.uploads.releaseSlotLocked(c, s)
			}
		case s.isUploadingLocked():
			idle = now - s.progressAt
			underPressure = c.server.cfg.Memory.HasWaitingUploads()
		}
		if s.answerClaim != nil || s.requestClaim != nil {
			underPressure = underPressure || (idle >= shortTimeout && c.server.cfg.Memory.IsContended())
		} else if len(s.queue) > 0 {
			underPressure = underPressure || isTooMuchUnread
		}
		if isLate || mustYield || (underPressure && idle >= shortTimeout) || (!mayStay && idle >= longTimeout) {
			streamed -= s.unbudgetedBytesLocked()
			c.sendResetLocked(s.id, code)
			c.removeLocked(s)
			stalled = append(stalled, s)
		}
	}
	return stalled
}

// unbudgetedBytesLocked returns the number of bytes queued for a streamed answer. It returns 0 for an ordinary unary
// answer, whose memory is already counted in a [budget].
func (s *Call) unbudgetedBytesLocked() int {
	if s.budget != nil {
		return 0
	}
	return min(s.queued, maxCharge) // One huge message must not use up maxUnreadBytes on its own.
}

// unreadForLocked returns how long the client has left the call's answer unread, in clock ticks. Any progress in
// reading the answer restarts the count.
func (c *conn) unreadForLocked(s *Call, deliveredOffset int64, now uint32) uint32 {
	sent := s.lastDataEnd
	progressAt := s.progressAt
	if s.activeElem != nil {
		// The call is queued behind other calls. So it counts as stalled only if the whole connection is stalled.
		sent = c.lastDataEnd
		progressAt = max(s.progressAt, c.lastDataAt)
	}
	if sent > deliveredOffset {
		// This is not a stall: the data is still on its way to the client.
		s.progressAt = now
		return 0
	}
	return now - progressAt
}

// reportStalled cancels the calls that resetStalledLocked has reset, and passes their method names to Config.Stalled.
func (c *conn) reportStalled(stalled []*Call) {
	for _, s := range stalled {
		s.cancelHandler(context.Canceled)
		if onStalled := c.server.cfg.Stalled; onStalled != nil && s.request.method != nil {
			onStalled(s.Method())
		}
	}
}

// DropUnsent resets a stream that has messages queued, to free them at once. It does nothing unless Serves(ctx).
func DropUnsent(ctx context.Context) {
	s := callOf(ctx)
	if s == nil {
		return
	}
	c := s.conn
	c.mu.Lock()
	hasUnsent := !s.closed && len(s.queue) > 0
	if hasUnsent {
		c.sendResetLocked(s.id, codeInternal) // After this error code, etcd's clients resume their watches.
		c.removeLocked(s)
	}
	c.mu.Unlock()
	if hasUnsent {
		s.cancelHandler(context.Canceled)
		c.flushAsync()
	}
}
