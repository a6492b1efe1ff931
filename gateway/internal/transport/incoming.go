package transport

import (
	"encoding/binary"
	"errors"
	"io"
	"sync"
	"sync/atomic"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/gateway/internal/memory"
)

// incoming is the buffer in which a stream's data waits until the handler reads it. The buffer holds at most the
// stream's window plus one message.
type incoming struct {
	call *Call

	// current[at:] is the data that the handler reads next. The following three fields need no lock, because only the
	// handler uses them.
	current []byte
	at      int
	// charged is the number of bytes that this stream has counted against maxIncompleteBytes, the connection's memory
	// limit for incomplete messages.
	charged int

	// bufferedBytes is the size of the data that the handler has not taken as whole messages.
	bufferedBytes atomic.Int64
	// waiting is the upload of the next message while that waits for memory, and otherwise nil.
	waiting atomic.Pointer[memory.Upload]

	// mu guards the fields below. Its holder may take conn.mu.
	mu       sync.Mutex
	dataCond sync.Cond
	arrived  []byte
	err      error
	// onArrival is called when data arrives or the stream ends; see AsyncReceiver.
	onArrival func()
	// isClaimed is set once the next message has asked for memory (stream_upload.go).
	isClaimed bool
	// window is the remaining receive window.
	window int
	// owedWindow counts the consumed bytes for which no WINDOW_UPDATE has been sent yet.
	owedWindow int
	// withheldWindow is added to the first WINDOW_UPDATE.
	withheldWindow int
}

func (s *Call) openStream() {
	window := s.conn.server.firstWindow
	in := &incoming{call: s, window: window, withheldWindow: streamWindow - window}
	in.dataCond.L = &in.mu
	s.incoming = in
	s.drained = sync.NewCond(&s.conn.mu)
}

// put adds the payload of a DATA frame to the buffer. It returns false if the frame, with its padding, exceeds the
// stream's flow-control window.
func (in *incoming) put(p []byte, paddedLen int) bool {
	in.mu.Lock()
	in.window -= paddedLen
	if in.err == nil {
		in.arrived = append(in.arrived, p...)
		in.bufferedBytes.Add(int64(len(p)))
	}
	ok := in.window >= 0
	in.consumedLocked(paddedLen - len(p))
	in.notifyAndUnlock()
	return ok
}

func (in *incoming) notifyAndUnlock() {
	onArrival := in.onArrival
	in.dataCond.Broadcast()
	in.mu.Unlock()
	if onArrival != nil {
		onArrival()
	}
}

func (in *incoming) close(err error) {
	in.mu.Lock()
	if in.err == nil || in.err == io.EOF { //nolint:errorlint // The sentinel is never wrapped.
		in.err = err
	}
	in.notifyAndUnlock()
}

// errNoMessage reports that a non-blocking read found no complete message.
var errNoMessage = errors.New("transport: the next request message has not fully arrived yet")

// next returns the next message. The message is valid until the following call. A call with wait == false returns
// errNoMessage instead of blocking.
func (in *incoming) next(maxSize int, wait bool) (compressed byte, message []byte, err error) {
	for {
		rest := in.current[in.at:]
		if len(rest) >= messagePrefix {
			n := binary.BigEndian.Uint32(rest[1:])
			if uint64(n) > uint64(maxSize) {
				return 0, nil, tooLarge(uint64(n), maxSize).Err()
			}
			if totalSize := messagePrefix + int(n); len(rest) >= totalSize {
				in.at += totalSize
				in.bufferedBytes.Add(-int64(totalSize))
				in.endMessage()
				return rest[0], rest[messagePrefix:totalSize], in.charge(0)
			}
		}
		if err := in.charge(len(rest)); err != nil {
			return 0, nil, err
		}
		if in.at > 0 && cap(in.current) > 2*streamWindow {
			// An idle stream must not keep the buffer of a large message.
			in.current = append([]byte(nil), rest...)
			in.at = 0
		}
		if err := in.fill(wait); err != nil {
			return 0, nil, err
		}
	}
}

// charge counts the n bytes of a partly received message toward the connection's memory limit. Small messages are
// exempt.
func (in *incoming) charge(n int) error {
	if n <= streamWindow {
		n = 0
	}
	if n == in.charged {
		return nil
	}
	in.charged = n
	s := in.call
	c := in.call.conn
	c.mu.Lock()
	defer c.mu.Unlock()
	if s.closed {
		return nil
	}
	grown := n - int(s.heldBytes)
	if grown > 0 && c.incompleteBytes+grown > maxIncompleteBytes {
		return status.Error(codes.ResourceExhausted, "pebbledash: the connection has too many incomplete requests")
	}
	c.incompleteBytes += grown
	s.heldBytes = int32(n)
	return nil
}

// fill moves newly arrived data into the handler's read buffer. If shouldWait is set, it blocks until data arrives.
func (in *incoming) fill(shouldWait bool) error {
	in.mu.Lock()
	defer in.mu.Unlock()
	rest := len(in.current) - in.at
	for len(in.arrived) == 0 {
		switch {
		case in.err == nil && !shouldWait:
			return errNoMessage
		case in.err == nil:
		case in.err == io.EOF && rest > 0: //nolint:errorlint // The sentinel is never wrapped.
			return status.Error(codes.Internal, io.ErrUnexpectedEOF.Error())
		default:
			return in.err
		}
		in.dataCond.Wait()
	}
	if in.err != nil && in.err != io.EOF { //nolint:errorlint // The sentinel is never wrapped.
		return in.err
	}
	if rest == 0 {
		in.current, in.arrived = in.arrived, in.current[:0]
	} else {
		if in.at > 0 {
			in.current = append(in.current[:0], in.current[in.at:]...)
		}
		in.current = append(in.current, in.arrived...)
		in.arrived = in.arrived[:0]
	}
	in.at = 0
	if err := in.claimLocked(len(in.current) - rest); err != nil {
		return err
	}
	if cap(in.arrived) > 2*streamWindow || in.waiting.Load() != nil {
		in.arrived = nil
	}
	in.consumedLocked(len(in.current) - rest)
	return nil
}

// consumedLocked counts n bytes as consumed, and sends a WINDOW_UPDATE when one is due.
func (in *incoming) consumedLocked(n int) {
	if in.owedWindow += n; in.owedWindow >= (streamWindow-in.withheldWindow)/4 && in.err == nil && in.waiting.Load() == nil {
		in.owedWindow += in.withheldWindow
		in.withheldWindow = 0
		in.window += in.owedWindow
		in.call.conn.grant(in.call.id, in.owedWindow)
		in.owedWindow = 0
		go in.call.conn.flush() // Writing to the socket while in.mu is held would block the connection's reader.
	}
}

// Read implements io.Reader. It reads the body of a plain HTTP request.
func (in *incoming) Read(b []byte) (int, error) {
	if in.at == len(in.current) {
		if err := in.fill(true); err != nil {
			return 0, err
		}
	}
	n := copy(b, in.current[in.at:])
	in.at += n
	in.bufferedBytes.Add(-int64(n))
	return n, nil
}
