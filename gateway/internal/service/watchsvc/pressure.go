package watchsvc

import (
	"sync"
	"time"

	"github.com/pebbledash/pebbledash/gateway/internal/memory"
	"github.com/pebbledash/pebbledash/pkg/clock"
)

// Events from the store are copies for one stream, and short ones are free. So at [memory.PressureHigh], the watches that
// need them pause. Live watches go on, also on the same stream. The pressure may stay high for other reasons, so one
// stream in each pressureInterval still reads a chunk. At [memory.PressureCritical] none does, and streams end.

// pressureInterval is how often the server looks at the pressure, while streams are paused or could be ended.
const pressureInterval = 20 * time.Millisecond

// pausedStreams is the set of the streams that have paused watches.
type pausedStreams struct {
	// mu guards streams. It is taken before shares.mu.
	mu      sync.Mutex
	streams map[*watchStream]struct{}
}

func (p *pausedStreams) add(ws *watchStream) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.streams == nil {
		p.streams = map[*watchStream]struct{}{}
	}
	p.streams[ws] = struct{}{}
}

func (p *pausedStreams) remove(ws *watchStream) {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.streams, ws)
}

// mayReadStore reports whether a watch may read the store now. If not, the stream is resumed later.
func (ws *watchStream) mayReadStore() bool {
	s := ws.server
	mayRead := ws.mayReadOnce || s.cfg.Memory.Pressure() < memory.PressureHigh
	ws.mayReadOnce = false
	if !mayRead {
		s.paused.add(ws)
		s.wakePressureLoop()
	}
	return mayRead
}

func (ws *watchStream) maybeResume() {
	if ws.isResumed.Swap(false) {
		ws.mayReadOnce = ws.server.cfg.Memory.Pressure() == memory.PressureHigh
		ws.events.Resume()
	}
}

func (s *Server) wakePressureLoop() {
	select {
	case s.pressureMatters <- struct{}{}:
	default:
	}
}

// followPressure resumes and ends streams, until the server or the hub stops. It sleeps while there are none to look after.
func (s *Server) followPressure() {
	for {
		select {
		case <-s.pressureMatters:
		case <-s.stopped.Done():
			return
		}
		if clock.Sleep(s.stopped, s.Clock, pressureInterval) != nil {
			return
		}
		hasExcess := s.shares.shed()
		if hasPaused := s.resumeStreams(); hasPaused || hasExcess {
			s.wakePressureLoop()
		}
	}
}

// resumeStreams resumes as many streams as the pressure allows, and reports whether others stay paused.
func (s *Server) resumeStreams() (hasPaused bool) {
	p := &s.paused
	p.mu.Lock()
	defer p.mu.Unlock()
	resume := func(ws *watchStream) {
		delete(p.streams, ws)
		ws.isResumed.Store(true)
		ws.wake()
	}
	switch pressure := s.cfg.Memory.Pressure(); {
	case pressure < memory.PressureHigh:
		for ws := range p.streams {
			resume(ws)
		}
	case pressure == memory.PressureHigh:
		if ws := s.shares.smallest(p.streams); ws != nil {
			resume(ws)
		}
	}
	return len(p.streams) > 0
}
