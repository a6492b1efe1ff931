package console

import (
	"context"
	"errors"
	"net/http"
	"time"

	"github.com/pebbledash/pebbledash/gateway/internal/turn"
	"github.com/pebbledash/pebbledash/pkg/clock"
)

const (
	// maxAnswerBytes limits the size of a page.
	maxAnswerBytes = 24 << 20
	// An answer is kept and sent in chunks. A reader that takes longer than chunkTimeout for one loses its connection.
	chunkBytes   = 128 << 10
	chunkTimeout = 5 * time.Second
	// lightTurns is the number of light pages that are built at a time. maxUnsentLightBytes bounds the unsent ones.
	lightTurns          = 4
	maxUnsentLightBytes = 8 << 20
)

var errTooLarge = errors.New("the page would be too large; select fewer keys or a shorter period")

// answer is an http.ResponseWriter that keeps the response in memory.
type answer struct {
	header http.Header
	code   int
	chunks [][]byte
	bytes  int
}

// Header implements http.ResponseWriter.
func (a *answer) Header() http.Header { return a.header }

// WriteHeader implements http.ResponseWriter.
func (a *answer) WriteHeader(code int) { a.code = code }

// Write implements http.ResponseWriter. It fails beyond maxAnswerBytes.
func (a *answer) Write(p []byte) (int, error) {
	if a.bytes+len(p) > maxAnswerBytes {
		return 0, errTooLarge
	}
	for rest := p; len(rest) > 0; {
		if a.bytes == 0 {
			a.chunks = [][]byte{nil} // Most answers are short, so the first chunk grows on demand.
		} else if a.bytes%chunkBytes == 0 {
			a.chunks = append(a.chunks, make([]byte, 0, chunkBytes))
		}
		last := &a.chunks[len(a.chunks)-1]
		n := min(len(rest), chunkBytes-len(*last))
		*last = append(*last, rest[:n]...)
		rest = rest[n:]
		a.bytes += n
	}
	return len(p), nil
}

// Flush implements http.Flusher, which k8s.io/apiserver requires.
func (*answer) Flush() {}

// CloseNotify implements http.CloseNotifier, which k8s.io/apiserver requires.
func (*answer) CloseNotify() <-chan bool { return nil }

// fail replaces what has been written by the text of an error.
func (a *answer) fail(text string, code int) {
	*a = answer{header: a.header}
	http.Error(a, text, code)
}

// inTurn returns a handler that builds each answer in a turn of q, and sends it afterwards.
func inTurn(q *turn.Queue, build func(*answer, *http.Request)) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		a := &answer{header: w.Header(), code: http.StatusOK}
		sent, err := q.Answer(r.Context(), func(ctx context.Context) int {
			build(a, r.WithContext(ctx))
			return a.bytes
		})
		if err != nil {
			http.Error(w, failureOf(err).Text, codeOf(err))
			return
		}
		defer sent()
		w.WriteHeader(a.code)
		conn := http.NewResponseController(w)
		for _, chunk := range a.chunks {
			_ = conn.SetWriteDeadline(clock.Real{}.Now().Add(chunkTimeout)) // This fails only without a connection.
			if _, err := w.Write(chunk); err != nil {
				return
			}
		}
	})
}
