package jsonapi

import (
	"io"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/pebbledash/pebbledash/pkg/clock"
)

// A long JSON response is written in chunks, each with a deadline, so that a stalled client cannot tie up memory.
const (
	pieceBytes = 1 << 20
	// maxShortBytes is the size up to which a write has no deadline. Longer ones count against the memory for requests.
	maxShortBytes       = 64 << 10
	defaultStallTimeout = time.Minute
)

// writeLong writes b in pieces, each with its own deadline.
func writeLong(w io.Writer, b []byte, timeout time.Duration, setDeadline func(time.Time) error) (n int, err error) {
	for piece := range slices.Chunk(b, pieceBytes) {
		_ = setDeadline(clock.Real{}.Now().Add(timeout)) // This fails only if the connection is closed.
		k, err := w.Write(piece)
		n += k
		if err != nil {
			return n, err
		}
	}
	_ = setDeadline(time.Time{})
	return n, nil
}

// evictInterval is how often a blocked write asks whether its memory is wanted.
const evictInterval = 100 * time.Millisecond

// An evictor makes a blocked write of a stream fail when its memory is wanted. The end of the gRPC call would free
// nothing, because the handler holds its messages, and is waiting for the client. A body uses one for its reads.
type evictor struct {
	// isWanted is like Config.IsMemoryWanted. It is nil if no write is to fail.
	isWanted    func(blocked time.Duration) bool
	setDeadline func(time.Time) error

	// mu guards the fields below. check holds it while it sets the deadline, which it must not do after the handler's end.
	mu        sync.Mutex
	timer     *time.Timer
	isWriting bool
	// blocked is the time since the write, or its current piece, has begun.
	blocked time.Duration
}

func (h *Handler) newEvictor(r *http.Request, setDeadline func(time.Time) error) *evictor {
	e := &evictor{setDeadline: setDeadline}
	if streamsRequests(r) || r.URL.Path == Path+"election/observe" {
		e.isWanted = h.cfg.IsMemoryWanted
	}
	return e
}

// begin must precede each write, and end must follow it.
func (e *evictor) begin() {
	if e.isWanted == nil {
		return
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	e.isWriting = true
	e.blocked = 0
	if e.timer == nil {
		e.timer = time.AfterFunc(evictInterval, e.check)
	} else {
		e.timer.Reset(evictInterval)
	}
}

// beginPiece is like begin, for a piece of a long write, and sets the piece's deadline.
func (e *evictor) beginPiece(deadline time.Time) error {
	e.begin()
	return e.setDeadline(deadline)
}

func (e *evictor) end() {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.isWriting {
		e.isWriting = false
		e.timer.Stop()
	}
}

func (e *evictor) check() {
	e.mu.Lock()
	defer e.mu.Unlock()
	if !e.isWriting {
		return
	}
	if e.blocked += evictInterval; e.isWanted(e.blocked) {
		_ = e.setDeadline(clock.Real{}.Now()) // This fails only if the connection is closed.
		return
	}
	e.timer.Reset(evictInterval)
}

// stallWriter is an http.ResponseWriter that times out if the client stops reading (see writeLong and evictor).
type stallWriter struct {
	http.ResponseWriter
	timeout time.Duration
	evictor *evictor
}

// Unwrap lets http.ResponseController reach the response.
func (w stallWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }

// FlushError implements the method Flush of http.ResponseController.
func (w stallWriter) FlushError() error {
	w.evictor.begin()
	defer w.evictor.end()
	return http.NewResponseController(w.ResponseWriter).Flush()
}

func (w stallWriter) Write(b []byte) (int, error) {
	w.evictor.begin()
	defer w.evictor.end()
	if len(b) <= maxShortBytes {
		return w.ResponseWriter.Write(b)
	}
	return writeLong(w.ResponseWriter, b, w.timeout, w.evictor.beginPiece)
}
