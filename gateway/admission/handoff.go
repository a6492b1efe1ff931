package admission

// A Handoff collects the waiting requests to which a [gate] has just assigned seats. It lets these requests be resumed
// outside the gate's lock. A Handoff belongs to one goroutine, which calls Notify after releasing all its locks.
type Handoff struct {
	first, last *waiter
	finished    []*Ticket
}

func (h *Handoff) add(w *waiter) {
	if h.first == nil {
		h.first = w
	} else {
		h.last.next = w
	}
	h.last = w
}

// Notify resumes the admission of the requests in h. Each request moves on to its next concurrency limit ([gate]), if
// any. Once a request is admitted or refused, Notify passes its ticket to the callback given to [Ticket.Enqueue].
func (h *Handoff) Notify() {
	for h.first != nil {
		w := h.first
		h.first, w.next = w.next, nil
		w.ticket.onSeated(h) // This may add more requests to h.
	}
	if finished := h.finished; len(finished) > 0 {
		h.finished = nil
		finished[0].notify(finished)
	}
}
