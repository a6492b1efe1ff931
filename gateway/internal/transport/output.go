package transport

import (
	"slices"

	"google.golang.org/grpc/mem"
)

// A connection collects its output and sends it in one write. Small slices are copied into a shared buffer. Large
// slices go to the socket without a copy.

const (
	// maxCopyBytes is the size up to which message data is copied into the connection's output buffer.
	maxCopyBytes = 512
	// maxPooledOutput is the capacity above which an output buffer is not reused. It must exceed maxOutput.
	maxPooledOutput = 2 * maxOutput
)

// piece is a part of a message that is to be sent.
type piece struct {
	data []byte
	// buffer, if not nil, is freed when piece.data has been written or dropped.
	buffer mem.Buffer
	// isRemainder is set if the piece was split across frames and this is the remaining part. An earlier frame may
	// point into the same buffer, so the buffer must not be freed until that frame is written.
	isRemainder bool
}

func (p *piece) free() {
	if p.buffer != nil {
		p.buffer.Free()
		p.buffer = nil
	}
}

func freeAll(ps []piece) {
	for i := range ps {
		ps[i].free()
	}
}

// reference is a piece of a message that goes to the socket directly, without a copy into the output buffer.
type reference struct {
	piece
	// at is the position in the output buffer where this data belongs.
	at int
}

// output holds the data for the next write to the connection.
type output struct {
	b          []byte
	references []reference
	// referenced is the total number of bytes that the references point to.
	referenced int
}

func (o *output) len() int { return len(o.b) + o.referenced }

// add appends p.data to the output, and takes ownership of p.buffer.
//
// If p has no data, add just arranges for p.buffer to be freed after the output has been written to the socket. This is
// useful if earlier output still points into that buffer.
func (o *output) add(p piece, forceCopy bool) {
	if len(p.data) > 0 && (forceCopy || (len(p.data) <= maxCopyBytes && !p.isRemainder)) {
		if len(o.b)+len(p.data) > cap(o.b) {
			// append grows a large slice by a quarter at a time, and so would allocate five times its final size.
			o.b = slices.Grow(o.b, max(len(p.data), min(3*len(o.b), maxOutput+2*minMaxFrame-len(o.b))))
		}
		o.b = append(o.b, p.data...)
		p.free()
		return
	}
	o.references = append(o.references, reference{p, len(o.b)})
	o.referenced += len(p.data)
}

// parts appends o's byte slices to dst, in write order.
func (o *output) parts(dst [][]byte) [][]byte {
	from := 0
	for i := range o.references {
		r := &o.references[i]
		if r.at > from {
			dst = append(dst, o.b[from:r.at])
			from = r.at
		}
		if len(r.data) > 0 {
			dst = append(dst, r.data)
		}
	}
	if from < len(o.b) {
		dst = append(dst, o.b[from:])
	}
	return dst
}

// release frees the message buffers that the output references, and resets the output.
func (o *output) release() {
	for i := range o.references {
		o.references[i].free()
	}
	clear(o.references)
	o.references = o.references[:0]
	o.referenced = 0
	if cap(o.references) > 1024 {
		o.references = nil
	}
	if cap(o.b) > maxPooledOutput {
		o.b = nil
	}
	o.b = o.b[:0]
}
