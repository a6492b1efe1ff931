package transport

import "google.golang.org/grpc/mem"

// A connection buffers its output and sends it in one write: either the answers to a batch of calls, or
// everything that accumulated during the previous write. Small pieces are copied into the buffer. Larger
// pieces are referenced until they are written.

const (
	// copiedBytes is the size of the largest piece that is copied into the output buffer.
	copiedBytes = 512
	// keptOutput limits the capacity of the output buffers that are kept for reuse. It is enough for a write of
	// maxOutput bytes, even if all pieces are copied.
	keptOutput = 2 * maxOutput
)

// piece is a part of a message that is to be sent.
type piece struct {
	data []byte
	// buffer, if not nil, is freed when the piece has been written or dropped.
	buffer mem.Buffer
	// divided is set if an earlier part of the same buffer may still be unwritten.
	divided bool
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

// reference is a piece that is part of an output without being copied.
type reference struct {
	piece
	// at is the piece's position in output.b.
	at int
}

// output holds the data of the next write.
type output struct {
	b          []byte
	references []reference
	// referenced is the total size of the references.
	referenced int
}

func (o *output) len() int { return len(o.b) + o.referenced }

// add adds a piece and takes ownership of its buffer. If the argument copies is true, the piece is copied whatever
// its size. An empty piece sends nothing; its buffer is freed once the preceding data is written.
func (o *output) add(p piece, copies bool) {
	if len(p.data) > 0 && (copies || len(p.data) <= copiedBytes && !p.divided) {
		o.b = append(o.b, p.data...)
		p.free()
		return
	}
	o.references = append(o.references, reference{p, len(o.b)})
	o.referenced += len(p.data)
}

// parts appends the slices that make up the output to its argument, in the order in which they must be written.
func (o *output) parts(to [][]byte) [][]byte {
	from := 0
	for i := range o.references {
		r := &o.references[i]
		if r.at > from {
			to = append(to, o.b[from:r.at])
			from = r.at
		}
		if len(r.data) > 0 {
			to = append(to, r.data)
		}
	}
	if from < len(o.b) {
		to = append(to, o.b[from:])
	}
	return to
}

// release frees the pieces and resets the output.
func (o *output) release() {
	for i := range o.references {
		o.references[i].free()
	}
	clear(o.references)
	o.references, o.referenced = o.references[:0], 0
	if cap(o.references) > 1024 {
		o.references = nil
	}
	if cap(o.b) > keptOutput {
		o.b = nil
	}
	o.b = o.b[:0]
}
