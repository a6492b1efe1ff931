package jsonapi

import (
	"io"
	"net/http"
	"slices"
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
		if n += k; err != nil {
			return n, err
		}
	}
	_ = setDeadline(time.Time{})
	return n, nil
}

// stallWriter is an http.ResponseWriter that times out if the client stops reading a long response (see writeLong).
type stallWriter struct {
	http.ResponseWriter
	timeout time.Duration
}

// Unwrap lets http.ResponseController flush the response.
func (w stallWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }

func (w stallWriter) Write(b []byte) (int, error) {
	if len(b) <= maxShortBytes {
		return w.ResponseWriter.Write(b)
	}
	return writeLong(w.ResponseWriter, b, w.timeout, http.NewResponseController(w.ResponseWriter).SetWriteDeadline)
}
