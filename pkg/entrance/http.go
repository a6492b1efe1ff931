package entrance

import (
	"container/list"
	"context"
	"net"
	"net/http"
	"sync"

	"github.com/pebbledash/pebbledash/pkg/openfiles"
)

// HTTPLimiter bounds the connections of an HTTP server. At the limit it closes an old connection to make room. It never
// refuses a new connection, because that connection might carry a health probe.
type HTTPLimiter struct {
	limit int

	// mu guards the fields below, and the fields of each [httpConn]. No other lock is taken while mu is held.
	mu    sync.Mutex
	conns map[net.Conn]*httpConn
	// idle and busy are lists of net.Conns, least recently used first. Invariant: each connection is in exactly one
	// list.
	idle, busy list.List
}

// httpConn is a connection of an HTTP server.
type httpConn struct {
	elem     *list.Element
	handlers int
	// hijacked is set if a handler has taken over the connection. The HTTP server does not report when such a
	// connection closes, so the limiter stops counting it when the handler returns.
	hijacked bool
}

type connKey struct{}

// FileLimit returns how many files the process may open.
func FileLimit() int { return openfiles.Limit() }

// LimitHTTP bounds the connections of s. It wraps s.Handler, and sets s.ConnContext and s.ConnState.
func LimitHTTP(s *http.Server) *HTTPLimiter {
	h := &HTTPLimiter{limit: openfiles.Shares().HTTP, conns: map[net.Conn]*httpConn{}}
	next := s.Handler
	s.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		c, _ := r.Context().Value(connKey{}).(net.Conn)
		h.addHandlers(c, 1)
		defer h.addHandlers(c, -1)
		next.ServeHTTP(w, r)
	})
	s.ConnContext = func(ctx context.Context, c net.Conn) context.Context {
		if victim := h.admit(c); victim != nil {
			_ = underlying(victim).Close()
		}
		return context.WithValue(ctx, connKey{}, c)
	}
	s.ConnState = h.noteState
	return h
}

// NumOpen returns the number of connections.
func (h *HTTPLimiter) NumOpen() int {
	h.mu.Lock()
	defer h.mu.Unlock()
	return len(h.conns)
}

// admit adds c. It returns the connection that must be closed to make room, if any.
func (h *HTTPLimiter) admit(c net.Conn) (victim net.Conn) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if len(h.conns) >= h.limit {
		// Evict the oldest idle connection. But if over three quarters of the connections are busy, evict a busy one,
		// so that slow requests cannot crowd out new clients.
		oldest := h.idle.Front()
		if oldest == nil || h.busy.Len() > threeQuarters(h.limit) {
			oldest = h.busy.Front()
		}
		victim = oldest.Value.(net.Conn)
		h.removeLocked(victim)
	}
	h.conns[c] = &httpConn{elem: h.idle.PushBack(c)}
	return victim
}

func (h *HTTPLimiter) noteState(c net.Conn, state http.ConnState) {
	h.mu.Lock()
	defer h.mu.Unlock()
	switch v := h.conns[c]; {
	case v == nil:
	case state == http.StateHijacked:
		v.hijacked = true
	case state == http.StateClosed:
		h.removeLocked(c)
	}
}

func (h *HTTPLimiter) addHandlers(c net.Conn, n int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	switch v := h.conns[c]; {
	case v == nil:
	case v.hijacked:
		h.removeLocked(c)
	default:
		h.listOf(v).Remove(v.elem)
		v.handlers += n
		v.elem = h.listOf(v).PushBack(c)
	}
}

func (h *HTTPLimiter) removeLocked(c net.Conn) {
	v := h.conns[c]
	h.listOf(v).Remove(v.elem)
	delete(h.conns, c)
}

func (h *HTTPLimiter) listOf(v *httpConn) *list.List {
	if v.handlers > 0 {
		return &h.busy
	}
	return &h.idle
}
