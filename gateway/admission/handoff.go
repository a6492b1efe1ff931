package admission

// A Handoff collects requests that have just received their seats, so that they can be resumed outside gate.mu. It
// belongs to one goroutine, which calls Notify after releasing all its locks.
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

// Notify resumes the requests in h, which have just received seats. A request may have to queue again if a second limit
// applies to it. Once a request is admitted or refused, it is passed to the callback given to [Ticket.Enqueue].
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
