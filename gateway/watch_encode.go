package gateway

import (
	"log/slog"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/mem"

	"github.com/pebbledash/pebbledash/gateway/internal/grpccodec"
	"github.com/pebbledash/pebbledash/gateway/internal/pbencode"
	"github.com/pebbledash/pebbledash/gateway/internal/rpcerr"
	"github.com/pebbledash/pebbledash/gateway/watchcache"
)

// minAliasEventBytes is the minimum size of an event that is passed to gRPC without a copy.
const minAliasEventBytes = 4 << 10

// maxPooledMessageBytes is the size up to which a message uses gRPC's pool. Its next larger buffers have a whole MiB.
const maxPooledMessageBytes = 32 << 10

// eventsMessage is a WatchResponse made of already encoded events, which all watchers share. The message may be reused
// after it is sent.
type eventsMessage struct {
	header   pb.ResponseHeader
	id       int64
	fragment bool
	// events are encoded mvccpb.Events.
	events [][]byte
}

var _ grpccodec.WireMessage = (*eventsMessage)(nil)

// These are the protobuf tags of etcd's WatchResponse.
const respID, respFragment, respEvents = 2 << 3, 7 << 3, 11<<3 | 2

// sizeWithoutEvents returns the encoded size of the message without its events.
func (m *eventsMessage) sizeWithoutEvents() int {
	n := pbencode.SizeField(grpccodec.SizeHeader(&m.header)) + pbencode.SizeNum(uint64(m.id))
	if m.fragment {
		n += 2
	}
	return n
}

// WireBuffers implements grpccodec.WireMessage.
func (m *eventsMessage) WireBuffers() mem.BufferSlice {
	size, aliased := m.sizeWithoutEvents(), 0
	for _, ev := range m.events {
		size += pbencode.SizeField(len(ev))
		if len(ev) >= minAliasEventBytes {
			aliased += len(ev)
		}
	}
	size -= aliased
	if aliased == 0 && size <= maxPooledMessageBytes && !mem.IsBelowBufferPoolingThreshold(size) {
		pool := mem.DefaultBufferPool()
		b := pool.Get(size)
		*b = m.appendTo((*b)[:0])
		return mem.BufferSlice{mem.NewBuffer(b, pool)}
	}
	b := make([]byte, 0, size)
	if aliased == 0 {
		return mem.BufferSlice{mem.SliceBuffer(m.appendTo(b))}
	}
	var out mem.BufferSlice
	from := 0
	cut := func() {
		if from < len(b) {
			out = append(out, mem.SliceBuffer(b[from:len(b):len(b)]))
			from = len(b)
		}
	}
	b = m.appendWithoutEvents(b)
	for _, ev := range m.events {
		b = pbencode.AppendHead(b, respEvents, len(ev))
		if len(ev) < minAliasEventBytes {
			b = append(b, ev...)
			continue
		}
		cut()
		out = append(out, mem.SliceBuffer(ev))
	}
	cut()
	return out
}

func (m *eventsMessage) appendTo(b []byte) []byte {
	b = m.appendWithoutEvents(b)
	for _, ev := range m.events {
		b = appendEvent(b, ev)
	}
	return b
}

func (m *eventsMessage) appendWithoutEvents(b []byte) []byte {
	b = grpccodec.AppendAnswerHeader(b, &m.header)
	b = pbencode.AppendNum(b, respID, uint64(m.id))
	if m.fragment {
		b = pbencode.AppendNum(b, respFragment, 1)
	}
	return b
}

// sendFragments splits m into fragments as etcd does, and sends them. Each fragment is smaller than limit, unless it
// has only one event.
func (m *eventsMessage) sendFragments(limit int, send func(any) error) error {
	m.fragment = false
	total := m.sizeWithoutEvents()
	for _, ev := range m.events {
		total += pbencode.SizeField(len(ev))
	}
	if total < limit || len(m.events) < 2 {
		return send(m)
	}
	events := m.events
	defer func() { m.events = events }()
	m.fragment = true
	baseSize := m.sizeWithoutEvents()
	for from, to := 0, 0; from < len(events); from = to {
		for size := baseSize; to < len(events); to++ {
			size += pbencode.SizeField(len(events[to]))
			if to > from && size >= limit {
				break
			}
		}
		m.events = events[from:to]
		m.fragment = to < len(events)
		if err := send(m); err != nil {
			return err
		}
	}
	return nil
}

// encodeEvent returns the encoding of an event, with the previous value if w asks for it.
func (ws *watchStream) encodeEvent(w *watch, e *watchcache.Event) ([]byte, error) {
	if !w.prevKV {
		return e.Wire(), nil
	}
	ev, err := ws.server.cfg.Hub.WithPrevious(e)
	if err != nil {
		ws.server.Log.Warn("ended a watch stream: cannot read the previous value of a key", slog.Any("error", err))
		return nil, rpcerr.ToGRPC(err)
	}
	return ev, nil
}

func appendEvent(b, ev []byte) []byte {
	return append(pbencode.AppendHead(b, respEvents, len(ev)), ev...)
}
