package member

import "sync"

// notifier is told of by closing a channel.
type notifier struct {
	mu sync.Mutex // guards the field below; nothing is taken after it
	ch chan struct{}
}

// wait returns what is closed by the next tell.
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
