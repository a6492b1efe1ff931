package call

import (
	"context"
	"sync"
)

// A streamSet tracks streams that must end together.
type streamSet struct {
	// mu guards streams. The locks of the streams' contexts may be taken while it is held.
	mu      sync.Mutex
	streams map[*serverStream]bool
}

// add makes the stream's context end with the set.
func (set *streamSet) add(ss *serverStream) {
	if ss.cancel == nil {
		ss.ctx, ss.cancel = context.WithCancel(ss.ctx)
	}
	set.mu.Lock()
	defer set.mu.Unlock()
	if set.streams == nil {
		set.streams = map[*serverStream]bool{}
	}
	set.streams[ss] = true
}

func (set *streamSet) remove(ss *serverStream) {
	set.mu.Lock()
	defer set.mu.Unlock()
	delete(set.streams, ss)
}

// end ends the streams with the given error.
func (set *streamSet) end(cause error) {
	set.mu.Lock()
	defer set.mu.Unlock()
	for ss := range set.streams {
		ss.abort(cause)
	}
	clear(set.streams)
}
