package member

import "sync"

// A notifier wakes all its waiters by closing a channel. The zero value is ready to use.
type notifier struct {
	mu sync.Mutex // guards ch; no other lock is taken while it is held
	ch chan struct{}
}

// wait returns a channel that is closed by the next call to notify.
func (n *notifier) wait() <-chan struct{} {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.ch == nil {
		n.ch = make(chan struct{})
	}
	return n.ch
}

func (n *notifier) notify() {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.ch != nil {
		close(n.ch)
		n.ch = nil
	}
}
