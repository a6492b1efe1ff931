package codec

import (
	"encoding/binary"
	"fmt"
)

// decoder reads the fields of an encoded request or result. After the first error it returns zero values.
type decoder struct {
	b   []byte
	err error
}

// newDecoder returns a decoder for b, and checks the version byte.
func newDecoder(b []byte) *decoder {
	d := &decoder{b: b}
	if v := d.byte(); d.err == nil && v != version {
		d.fail(fmt.Sprintf("unknown version %d", v))
	}
	return d
}

func (d *decoder) fail(reason string) {
	if d.err == nil {
		d.err = fmt.Errorf("%w: %s", ErrMalformed, reason)
	}
	d.b = nil
}

// finish returns the first error. Trailing bytes are an error.
func (d *decoder) finish() error {
	if len(d.b) > 0 {
		d.fail("trailing bytes")
	}
	return d.err
}

// peek returns the next byte without consuming it, or 0 at the end of the input.
func (d *decoder) peek() byte {
	if len(d.b) == 0 {
		return 0
	}
	return d.b[0]
}

func (d *decoder) byte() byte {
	if len(d.b) == 0 {
		d.fail("unexpected end of input")
		return 0
	}
	v := d.b[0]
	d.b = d.b[1:]
	return v
}

// enum reads a value of an enumeration that is numbered from 0 to last. It fails for any other value.
func enum[T ~int8](d *decoder, last T, name string) T {
	v := T(d.byte())
	if v < 0 || v > last {
		d.fail("unknown " + name)
	}
	return v
}

// flags reads a byte of flags. It fails if a bit outside mask is set.
func (d *decoder) flags(mask byte) byte {
	v := d.byte()
	if v&^mask != 0 {
		d.fail("unknown flags")
		return 0
	}
	return v
}

func (d *decoder) uint() uint64 {
	if len(d.b) > 0 && d.b[0] < 0x80 {
		v := d.b[0]
		d.b = d.b[1:]
		return uint64(v)
	}
	v, n := binary.Uvarint(d.b)
	if n <= 0 {
		d.fail("truncated or overflowing number")
		return 0
	}
	d.b = d.b[n:]
	return v
}

func (d *decoder) int() int64 { return int64(d.uint()) }

// bytes reads a byte string. It returns nil for an empty string.
func (d *decoder) bytes() []byte {
	n := d.uint()
	if n > uint64(len(d.b)) {
		d.fail("a string is longer than the remaining input")
		return nil
	}
	if n == 0 {
		return nil
	}
	s := d.b[:n:n]
	d.b = d.b[n:]
	return s
}

// count reads the length of a list. It fails if the remaining input is too short for that many elements.
func (d *decoder) count(minElemSize int) int {
	n := d.uint()
	if n > uint64(len(d.b)/minElemSize) {
		d.fail("a list claims more elements than the remaining input can hold")
		return 0
	}
	return int(n)
}
