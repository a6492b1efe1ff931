package peer

import (
	"context"
	"errors"
	"fmt"
	"runtime"

	"github.com/prometheus/client_golang/prometheus"
)

// stream is the set of methods that gRPC's client streams and server streams have in common.
type stream interface {
	Context() context.Context
	SendMsg(m any) error
	RecvMsg(m any) error
}

// session is this member's end of a connection to another member. It sends and receives messages in batches, over one
// gRPC stream.
type session struct {
	t *Transport
	// member is the ID of the member at the other end.
	member uint64
	stream stream
	// cut closes the raw connection and cancels the stream's context. It may be called more than once.
	cut func()
	out *outbox

	sent, received prometheus.Counter
}

// write is the writer's loop. It sends the queued records until the outbox is closed or the connection is lost.
func (s *session) write(onBatch func(batch []record)) {
	var (
		batch []record
		frame message
	)
	for s.out.wait() {
		// Yield, so that other goroutines can add their records to this gRPC message.
		runtime.Gosched()
		batch = s.out.take(batch[:0])
		if len(batch) == 0 {
			continue
		}
		if onBatch != nil {
			onBatch(batch)
		}
		frame.buffers = encode(batch, &s.t.buffers)
		clear(batch)
		s.sent.Add(float64(frame.buffers.Len()))
		if err := s.stream.SendMsg(&frame); err != nil {
			// Do not report err here: the connection's reader goroutine reports why the stream failed.
			s.cut()
			return
		}
	}
}

// read is the reader's loop. It runs until the connection is lost.
func (s *session) read(onFrameBegin func(), onRecord func(r *record) error, onFrameEnd func()) error {
	var (
		m message
		d decoder
		r record
	)
	for {
		if err := s.stream.RecvMsg(&m); err != nil {
			return err
		}
		s.received.Add(float64(m.buffers.Len()))
		onFrameBegin()
		err := error(nil)
		for d.begin(&m); err == nil && d.next(&r); {
			err = onRecord(&r)
		}
		m.free()
		onFrameEnd()
		if err = errors.Join(err, d.err); err != nil {
			return err
		}
	}
}

func unexpectedRecordError(r *record) error {
	return fmt.Errorf("%w: the other member sent a message of unexpected kind %d", ErrProtocol, r.kind)
}
