package watchsvc

import (
	"log/slog"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc/mem"

	"github.com/pebbledash/pebbledash/gateway/internal/grpccodec"
	"github.com/pebbledash/pebbledash/gateway/internal/pbencode"
	"github.com/pebbledash/pebbledash/gateway/internal/rpcerr"
	"github.com/pebbledash/pebbledash/gateway/watchcache"
)

// maxPooledMessageBytes is the size up to which a message uses gRPC's pool. Its next larger buffers have a whole MiB.
const maxPooledMessageBytes = 32 << 10

// eventsMessage is a WatchResponse whose keys and values all watchers share. The message may be reused after it is sent.
type eventsMessage struct {
	header   pb.ResponseHeader
	id       int64
	fragment bool
	events   []pbencode.Event
}

var _ grpccodec.WireMessage = (*eventsMessage)(nil)

// These are the protobuf tags of etcd's WatchResponse.
const (
	respID       = 2 << 3
	respFragment = 7 << 3
	respEvents   = 11<<3 | 2
)

// sizeWithoutEvents returns the encoded size of the message without its events.
func (m *eventsMessage) sizeWithoutEvents() int {
	n := pbencode.SizeField(grpccodec.SizeHeader(&m.header)) + pbencode.SizeNum(uint64(m.id))
	if m.fragment {
		n += 2
	}
	return n
}

// WireBuffers implements grpccodec.WireMessage. It passes large values on without a copy.
func (m *eventsMessage) WireBuffers() mem.BufferSlice {
	size := m.sizeWithoutEvents()
	numShared := 0
	for _, ev := range m.events {
		values, bytes := ev.Shared()
		size += pbencode.SizeField(ev.Size()) - bytes
		numShared += values
	}
	if numShared == 0 && size <= maxPooledMessageBytes && !mem.IsBelowBufferPoolingThreshold(size) {
		pool := mem.DefaultBufferPool()
		b := pool.Get(size)
		*b = m.appendTo((*b)[:0])
		return mem.BufferSlice{mem.NewBuffer(b, pool)}
	}
	// The appends below fill exactly this buffer, so parts of it can be cut off meanwhile.
	copied := make([]byte, size)
	out := make(mem.BufferSlice, 0, 2*numShared+2) // The sender may add a sentinel.
	from := 0
	share := func(at int, value []byte) {
		out = append(out, mem.SliceBuffer(copied[from:at:at]), mem.SliceBuffer(value))
		from = at
	}
	b := m.appendWithoutEvents(copied[:0])
	for _, ev := range m.events {
		b = ev.AppendSharing(pbencode.AppendHead(b, respEvents, ev.Size()), share)
	}
	if from < len(b) {
		out = append(out, mem.SliceBuffer(b[from:]))
	}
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
		total += pbencode.SizeField(ev.Size())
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
			size += pbencode.SizeField(events[to].Size())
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

// prepareEvent returns an event for a message, with the previous value if w asks for it.
func (ws *watchStream) prepareEvent(w *watch, e *watchcache.Event) (pbencode.Event, error) {
	predatesRight := e.Revision() <= w.since
	if predatesRight && e.Type() == mvccpb.Event_DELETE {
		return pbencode.Event{}, errEarlierDeletion
	}
	if !w.prevKV || predatesRight {
		return pbencode.NewEvent(e.Type(), e.KV(), nil), nil
	}
	prev, err := ws.server.cfg.Hub.Previous(e)
	if err != nil {
		ws.server.Log.Warn("ended a watch stream: cannot read the previous value of a key", slog.Any("error", err))
		return pbencode.Event{}, rpcerr.ToGRPC(err)
	}
	return pbencode.NewEvent(e.Type(), e.KV(), prev), nil
}

func appendEvent(b []byte, ev pbencode.Event) []byte {
	return ev.Append(pbencode.AppendHead(b, respEvents, ev.Size()))
}
