package node

import "sync"

// A Notifier wakes all its waiters by closing a channel. The zero value is ready to use.
type Notifier struct {
	mu sync.Mutex // guards ch; no other lock is taken while it is held
	ch chan struct{}
}

// Wait returns a channel that is closed by the next call to Notify.
func (n *Notifier) Wait() <-chan struct{} {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.ch == nil {
		n.ch = make(chan struct{})
	}
	return n.ch
}

// Notify wakes all waiters.
func (n *Notifier) Notify() {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.ch != nil {
		close(n.ch)
		n.ch = nil
	}
}
