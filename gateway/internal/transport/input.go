package transport

import (
	"net"
	"sync"
)

const (
	// inputBytes is the size of the read buffer. The buffer has room for a few frames of the maximum size.
	inputBytes = 64 << 10
	// minIdleBuffer and maxIdleBuffer bound the size of input.idleBuffer. They are small, so that idle connections hold
	// little memory.
	minIdleBuffer = 512
	maxIdleBuffer = 8 << 10
)

type inputBuffer = [inputBytes]byte

// input holds the bytes that were read from a client and not parsed yet.
type input struct {
	nc     net.Conn
	socket *socket // nil if reads go through nc
	pool   *sync.Pool
	// buffer[from:to] is the unparsed input. The buffer can be nil if all input has been parsed.
	buffer   *inputBuffer
	from, to int
	// idleBuffer is a small buffer for reading from nc while there is no unparsed input. It saves an idle connection
	// from holding a pooled buffer.
	idleBuffer []byte
}

func (in *input) init(nc net.Conn, pool *sync.Pool) {
	in.nc = nc
	in.pool = pool
	if in.socket = newSocket(in); in.socket == nil {
		in.idleBuffer = make([]byte, minIdleBuffer)
	}
}

func (in *input) acquireBuffer() {
	if in.buffer == nil {
		in.buffer = in.pool.Get().(*inputBuffer)
	}
}

// release returns the buffer to the pool if the buffer is empty.
func (in *input) release() {
	if in.buffer != nil && in.from == in.to {
		in.pool.Put(in.buffer)
		in.buffer = nil
		in.from = 0
		in.to = 0
	}
}

// unparsed returns the buffered input. The slice is valid until more input is read.
func (in *input) unparsed() []byte {
	if in.buffer == nil {
		return nil
	}
	return in.buffer[in.from:in.to]
}

// next blocks until more input arrives. It invalidates all slices of earlier input.
//
// REQUIRES: the caller has started all fully received calls. Until a call is started, its request may point into the
// input. Starting the call decodes or copies the request.
func (in *input) next() error {
	in.release()
	if in.from > 0 {
		in.to = copy(in.buffer[:], in.buffer[in.from:in.to])
		in.from = 0
	}
	if in.socket != nil {
		n, err := in.socket.receive()
		in.to += n
		return err
	}
	if in.buffer == nil {
		n, err := in.nc.Read(in.idleBuffer)
		if n == 0 {
			return err
		}
		in.acquireBuffer()
		in.to = copy(in.buffer[:], in.idleBuffer[:n])
		if n == len(in.idleBuffer) && n < maxIdleBuffer {
			in.idleBuffer = make([]byte, 2*n)
		}
		return nil // Ignore err for now: the next read will return it again.
	}
	n, err := in.nc.Read(in.buffer[in.to:])
	in.to += n
	if n > 0 {
		return nil
	}
	return err
}
