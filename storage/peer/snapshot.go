package peer

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"sync"
	"time"

	"google.golang.org/grpc/mem"
)

// The first byte of each message in a snapshot stream is one of these kinds. The values are part of the protocol, and
// should not be changed.
const (
	snapshotHeader = 1
	snapshotChunk  = 2
	snapshotEnd    = 3
	// A chunk larger than Config.MaxChunkBytes is sent as snapshotPart messages and a final snapshotChunk.
	snapshotPart = 4
	// snapshotRelayedHeader replaces snapshotHeader on a detour.
	snapshotRelayedHeader = 5
)

// maxPartsBytes limits the total size of a snapshot chunk that is split over several messages. The limit is high
// because a chunk must be able to hold the largest possible value, which is 2 GiB.
const maxPartsBytes = 4 << 30

// SendSnapshot sends a snapshot over a separate connection. It returns the result of the receiver's Handler.Snapshot,
// or an error as described for Transport.Call.
//
// nextChunk supplies the data, and returns io.EOF at the end. It may reuse its buffer between calls. SendSnapshot reads
// at most a few MiB ahead of the receiver.
func (t *Transport) SendSnapshot(ctx context.Context, to uint64, header []byte, nextChunk func() ([]byte, error)) error {
	p := t.peer(to)
	headerKind := byte(snapshotHeader)
	if detour := t.router.detour(to); detour != nil {
		p = t.peer(detour[1])
		headerKind = snapshotRelayedHeader
		header = detour.wrap(header)
	}
	if p == nil {
		return fmt.Errorf("%w: member %s is not a known peer", ErrNotSent, formatID(to))
	}
	id := formatID(to)
	m := &t.metrics.snapshotSent
	start := t.clock.Now()
	m.inflight.WithLabelValues(id).Inc()
	defer m.inflight.WithLabelValues(id).Dec()
	err := p.sendSnapshot(ctx, headerKind, header, nextChunk)
	m.seconds.WithLabelValues(id).Observe(t.clock.Since(start).Seconds())
	if err != nil {
		m.failures.WithLabelValues(id).Inc()
		return err
	}
	m.success.WithLabelValues(id).Inc()
	return nil
}

func (p *peer) sendSnapshot(ctx context.Context, headerKind byte, header []byte, next func() ([]byte, error)) error {
	parent := ctx
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(p.ctx, cancel)()
	l, st, err := p.dialExtra(ctx, snapshotMethod)
	if err != nil {
		return fmt.Errorf("%w: %w", ErrNotSent, preferContextErr(parent, err))
	}
	defer l.close()
	var helpers sync.WaitGroup
	defer helpers.Wait()
	defer l.cut()
	helpers.Go(func() { l.watch(st.Context(), &p.t.cfg, func(time.Duration) {}) })
	// The receiver may answer before all chunks are sent. In that case, close the connection to stop the loop below.
	answered := make(chan error, 1)
	helpers.Go(func() {
		defer l.cut()
		var reply message
		if err := st.RecvMsg(&reply); err != nil {
			answered <- snapshotSendError(parent, err)
			return
		}
		_, err := decodeAnswer(reply.take())
		answered <- err
	})

	err = p.sendCopy(st, headerKind, header)
	for err == nil {
		var chunk []byte
		if chunk, err = next(); errors.Is(err, io.EOF) {
			err = p.sendCopy(st, snapshotEnd, nil)
			break
		}
		if err != nil {
			return err // The receiver notices the failure, because the connection ends before the snapshot is complete.
		}
		for ; err == nil && len(chunk) > p.t.cfg.MaxChunkBytes; chunk = chunk[p.t.cfg.MaxChunkBytes:] {
			err = p.sendCopy(st, snapshotPart, chunk[:p.t.cfg.MaxChunkBytes])
		}
		if err == nil {
			err = p.sendCopy(st, snapshotChunk, chunk)
		}
	}
	if err != nil && !errors.Is(err, io.EOF) {
		return snapshotSendError(parent, err)
	}
	return <-answered
}

func snapshotSendError(ctx context.Context, err error) error {
	return fmt.Errorf("%w: %w", ErrUnknown, preferContextErr(ctx, err))
}

// sendCopy sends a copy of b as a message of a snapshot. It returns io.EOF if the stream has ended. Call st.RecvMsg to
// get the cause.
func (p *peer) sendCopy(st stream, kind byte, b []byte) error {
	if len(b) > MaxPayloadBytes {
		return fmt.Errorf("peer: a snapshot message of %d bytes is too large", len(b))
	}
	buf := p.t.buffers.Get(1 + len(b))
	(*buf)[0] = kind
	copy((*buf)[1:], b)
	if st.SendMsg(&message{buffers: mem.BufferSlice{mem.NewBuffer(buf, &p.t.buffers)}}) != nil {
		return io.EOF
	}
	return nil
}

// serveSnapshot serves a Snapshot stream.
func (t *Transport) serveSnapshot(st stream, raw net.Conn) error {
	h, ok, err := t.admit(st, raw)
	if !ok {
		return err
	}
	if !t.registerSnapshot(&h, raw) {
		return st.SendMsg(outgoing(failure{class: classBusy}.encode()))
	}
	defer t.unregisterSnapshot(&h)
	// Call Admit again, in case the sender was removed since the first call. RemovePeer closes only the connections of
	// registered snapshots, so it may have missed this connection.
	if err := t.cfg.Handler.Admit(h.from); err != nil {
		return st.SendMsg(outgoing(failureOf(err).encode()))
	}
	if err := st.SendMsg(outgoing(h.welcome())); err != nil {
		return err
	}
	id := formatID(h.from)
	m := &t.metrics.snapshotReceived
	start := t.clock.Now()
	m.inflight.WithLabelValues(id).Inc()
	defer m.inflight.WithLabelValues(id).Dec()
	err = t.receiveSnapshot(st, h.from)
	m.seconds.WithLabelValues(id).Observe(t.clock.Since(start).Seconds())
	if err != nil {
		m.failures.WithLabelValues(id).Inc()
		if t.snapshotErrors.shouldLog(h.from, err, start) {
			t.log.Warn("cannot accept a snapshot", slog.String("peer", id), slog.Any("error", err))
		}
		return st.SendMsg(outgoing(failureOf(err).encode()))
	}
	m.success.WithLabelValues(id).Inc()
	return st.SendMsg(outgoing([]byte{classNone}))
}

// registerSnapshot lets RemovePeer find an incoming snapshot. It returns false if there are too many snapshots.
func (t *Transport) registerSnapshot(h *hello, raw net.Conn) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.snapshots) >= t.cfg.MaxSnapshots {
		return false
	}
	t.snapshots[h] = raw
	return true
}

func (t *Transport) unregisterSnapshot(h *hello) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.snapshots, h)
}

// snapshotErrorInterval is how long to wait before logging the same error again.
const snapshotErrorInterval = 10 * time.Minute

// snapshotErrors throttles the log lines about failed snapshots, separately for each sender.
type snapshotErrors struct {
	mu   sync.Mutex
	last map[uint64]loggedError // keyed by the sender's member ID
}

type loggedError struct {
	text string
	at   time.Time
}

// shouldLog reports whether to log err, and if so records it as the sender's last error.
func (s *snapshotErrors) shouldLog(from uint64, err error, now time.Time) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if last := s.last[from]; last.text == err.Error() && now.Sub(last.at) < snapshotErrorInterval {
		return false
	}
	if s.last == nil {
		s.last = map[uint64]loggedError{}
	}
	s.last[from] = loggedError{err.Error(), now}
	return true
}

func (t *Transport) receiveSnapshot(st stream, from uint64) error {
	in := snapshotReceiver{stream: st, maxPartsBytes: maxPartsBytes}
	kind, header, err := in.receive()
	if err != nil {
		return err
	}
	if kind == snapshotRelayedHeader {
		return t.receiveRelayedSnapshot(st.Context(), from, header, in.next)
	}
	if kind != snapshotHeader {
		return fmt.Errorf("%w: unexpected message kind %d in a snapshot", ErrProtocol, kind)
	}
	return t.cfg.Handler.Snapshot(st.Context(), from, header, in.next)
}

// snapshotReceiver receives the messages of a snapshot.
type snapshotReceiver struct {
	stream stream
	// maxPartsBytes limits the bytes buffered while a chunk of the snapshot is reassembled from several messages.
	maxPartsBytes int64
	// err is the first error that snapshotReceiver.next returned. All later calls return it too.
	err error
}

func (s *snapshotReceiver) next() ([]byte, error) {
	if s.err != nil {
		return nil, s.err
	}
	var parts []byte
	for {
		kind, b, err := s.receive()
		switch {
		case err != nil:
		case kind == snapshotPart && int64(len(parts))+int64(len(b)) > s.maxPartsBytes:
			err = fmt.Errorf("%w: a chunk of a snapshot exceeds the limit of %d bytes", ErrProtocol, s.maxPartsBytes)
		case kind == snapshotPart:
			parts = append(parts, b...)
			continue
		case kind == snapshotEnd && parts == nil:
			err = io.EOF
		case kind != snapshotChunk:
			err = fmt.Errorf("%w: unexpected message kind %d in a snapshot", ErrProtocol, kind)
		case parts != nil:
			b = append(parts, b...)
		}
		if err != nil {
			s.err = err
			return nil, err
		}
		return b, nil
	}
}

func (s *snapshotReceiver) receive() (kind byte, content []byte, err error) {
	var m message
	err = s.stream.RecvMsg(&m)
	if errors.Is(err, io.EOF) {
		err = io.ErrUnexpectedEOF // The stream ended before the snapshot was complete.
	}
	if err != nil {
		return 0, nil, fmt.Errorf("peer: cannot receive a snapshot: %w", err)
	}
	b := m.take()
	if len(b) == 0 {
		return 0, nil, fmt.Errorf("%w: received an empty message in a snapshot stream", ErrProtocol)
	}
	return b[0], b[1:], nil
}
