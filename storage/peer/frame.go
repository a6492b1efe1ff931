package peer

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math"

	"google.golang.org/grpc/mem"

	"github.com/pebbledash/pebbledash/pkg/bufferpool"
	"github.com/pebbledash/pebbledash/pkg/wire"
)

// Size limits for the data that members send to each other.
const (
	// MaxPayloadBytes limits the size of a raft message, a call, a reply, or one chunk of a
	// snapshot.
	MaxPayloadBytes = 64 << 20
	// MaxNoticeBytes bounds the payload of [Transport.Notify].
	MaxNoticeBytes = 1 << 20
	// maxFrameBytes bounds a frame, unless one payload alone is larger.
	maxFrameBytes = 1 << 20
	// maxMessageBytes limits the size of a gRPC message.
	maxMessageBytes = MaxPayloadBytes + MaxNoticeBytes + maxFrameBytes
	// maxRecordHead is the maximum size of a record's header: kind, ID, method, error code and payload length.
	maxRecordHead = 1 + binary.MaxVarintLen64 + 2 + binary.MaxVarintLen64
	// zeroCopyThreshold is the size below which a payload is copied into the frame. Larger payloads are sent by
	// reference.
	zeroCopyThreshold = 8 << 10
)

// These numbers identify the kind of a message on the wire. They are part of the protocol, and must not be changed.
const (
	recordRaft        = 1
	recordNotice      = 2
	recordCall        = 3
	recordCancel      = 4
	recordReply       = 5
	recordFailure     = 6
	recordCallBack    = 7
	recordPulse       = 8
	recordRelayed     = 9
	recordRelayedCall = 10
)

// record is one item of a frame, such as a raft message, a call or a reply. A frame is one gRPC message.
type record struct {
	kind byte
	// method is the RPC to call. In a recordFailure, it holds the failure's class. In a recordRelayed, it holds the
	// kind of the original record.
	method byte
	// code is the RemoteError.Code of a failed call. Only a recordFailure uses it.
	code byte
	// id is the call's ID, or the raft group's ID if the record is a raft message.
	id      uint64
	payload []byte
	// prefix is sent as the beginning of the payload. A received record has none.
	prefix []byte
	// call is the RPC whose request this record carries, if any. The field is cleared when the record leaves the send
	// queue.
	call *pendingCall
}

// size returns an upper bound of the record's encoded size.
func (r *record) size() int { return maxRecordHead + len(r.prefix) + len(r.payload) }

// appendHead appends all that precedes r.payload.
func (r *record) appendHead(b []byte) []byte {
	b = append(b, r.kind)
	switch r.kind {
	case recordNotice, recordPulse:
	case recordCall, recordRelayed, recordRelayedCall:
		b = append(binary.AppendUvarint(b, r.id), r.method)
	case recordFailure:
		b = append(binary.AppendUvarint(b, r.id), r.method, r.code)
	case recordCallBack:
		return b
	case recordCancel:
		return binary.AppendUvarint(b, r.id)
	default:
		b = binary.AppendUvarint(b, r.id)
	}
	return append(binary.AppendUvarint(b, uint64(len(r.prefix)+len(r.payload))), r.prefix...)
}

// readHead reverses appendHead. It returns the length of the payload.
func (r *record) readHead(in *wire.Reader) uint64 {
	*r = record{kind: in.Byte()}
	switch r.kind {
	case recordNotice, recordPulse:
	case recordRaft, recordReply:
		r.id = in.Uint()
	case recordCall, recordRelayed, recordRelayedCall:
		r.id = in.Uint()
		r.method = in.Byte()
	case recordFailure:
		r.id = in.Uint()
		r.method = in.Byte()
		r.code = in.Byte()
	case recordCallBack:
		return 0
	case recordCancel:
		r.id = in.Uint()
		return 0
	default:
		in.Fail(fmt.Errorf("unknown record kind %d", r.kind))
	}
	if (r.kind == recordRaft || r.kind == recordRelayed) && r.id > math.MaxUint16 {
		in.Fail(errors.New("the group ID exceeds 16 bits"))
	}
	return in.Uint()
}

// encode builds a frame from one or more records.
func encode(records []record, pool *bufferpool.Pool) mem.BufferSlice {
	small := 0
	large := 0
	for i := range records {
		small += maxRecordHead + len(records[i].prefix)
		if n := len(records[i].payload); n < zeroCopyThreshold {
			small += n
		} else {
			large++
		}
	}
	buf := pool.Get(small)
	b := (*buf)[:0]
	if large == 0 {
		for i := range records {
			b = append(records[i].appendHead(b), records[i].payload...)
		}
		*buf = b
		return mem.BufferSlice{mem.NewBuffer(buf, pool)}
	}

	// Copy only the headers and the small payloads into buf. Note where each large payload belongs, so that it can be
	// spliced in by reference below.
	ends := make([]int, 0, large)
	for i := range records {
		b = records[i].appendHead(b)
		if p := records[i].payload; len(p) < zeroCopyThreshold {
			b = append(b, p...)
		} else {
			ends = append(ends, len(b))
		}
	}
	*buf = b
	frameBuf := mem.NewBuffer(buf, pool)
	defer frameBuf.Free()
	frame := make(mem.BufferSlice, 0, 2*large+1)
	start := 0
	for i := range records {
		if p := records[i].payload; len(p) >= zeroCopyThreshold {
			frame = append(frame, frameBuf.Slice(start, ends[0]), mem.SliceBuffer(p))
			start, ends = ends[0], ends[1:]
		}
	}
	if start < len(b) {
		frame = append(frame, frameBuf.Slice(start, len(b)))
	}
	return frame
}

// decoder splits a received frame into its [record] values, such as raft messages and calls. It stops at the first
// error.
type decoder struct {
	// rest holds the buffers after the current one.
	rest mem.BufferSlice
	// cur is the unread part of the current buffer.
	cur []byte
	// remaining is the number of unread bytes in the frame.
	remaining int
	// block is spare memory from which small payloads are allocated.
	block []byte
	// head is scratch space for the header of a record.
	head [maxRecordHead]byte
	err  error
}

// Payloads of up to smallBytes are allocated from shared blocks of size blockBytes. One live payload keeps its whole
// block in memory.
const (
	blockBytes = 8 << 10
	smallBytes = 1 << 10
)

// begin starts decoding a frame. The caller must not free m until the last call of decoder.next has returned.
func (d *decoder) begin(m *message) {
	d.rest = m.buffers
	d.cur = nil
	d.remaining = m.buffers.Len()
	d.err = nil
}

// next reads a record into r and reports whether there was one. The caller owns the payload.
func (d *decoder) next(r *record) bool {
	if d.remaining == 0 || d.err != nil {
		return false
	}
	start := d.peek(d.head[:])
	in := wire.NewReader(start)
	n := r.readHead(&in)
	headBytes := len(start) - in.Len()
	if n > uint64(d.remaining-headBytes) {
		in.Fail(errors.New("the payload extends past the end of the frame"))
	}
	if in.Err() != nil {
		d.err = fmt.Errorf("%w: %w", ErrProtocol, in.Err())
		return false
	}
	d.read(d.head[:headBytes])
	if n > 0 {
		r.payload = d.alloc(int(n))
		d.read(r.payload)
	}
	return true
}

// peek returns at least the next len(scratch) bytes, or the rest of the frame. If they lie in several buffers, it
// copies them to scratch.
func (d *decoder) peek(scratch []byte) []byte {
	n := min(len(scratch), d.remaining)
	if len(d.cur) >= n {
		return d.cur
	}
	ahead := decoder{rest: d.rest, cur: d.cur}
	ahead.read(scratch[:n])
	return scratch[:n]
}

// read fills p. REQUIRES: the frame has len(p) unread bytes.
func (d *decoder) read(p []byte) {
	d.remaining -= len(p)
	for len(p) > 0 {
		if len(d.cur) == 0 {
			d.cur, d.rest = d.rest[0].ReadOnlyData(), d.rest[1:]
		}
		n := copy(p, d.cur)
		p = p[n:]
		d.cur = d.cur[n:]
	}
}

// alloc returns n bytes for a payload. To save allocations, it cuts small payloads from one larger buffer.
func (d *decoder) alloc(n int) []byte {
	if n > smallBytes {
		return make([]byte, n)
	}
	if n > len(d.block) {
		d.block = make([]byte, max(n, min(d.remaining, blockBytes)))
	}
	p := d.block[:n:n]
	d.block = d.block[n:]
	return p
}
