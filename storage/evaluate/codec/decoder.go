package codec

import (
	"errors"
	"fmt"

	"github.com/pebbledash/pebbledash/pkg/wire"
)

// decoder reads the fields of an encoded request or result. After the first error it returns zero values.
type decoder struct{ wire.Reader }

// newDecoder returns a decoder for b, and checks the version byte.
func newDecoder(b []byte) *decoder {
	d := &decoder{wire.NewReader(b)}
	if v := d.Byte(); d.Err() == nil && v != version {
		d.fail(fmt.Sprintf("unknown version %d", v))
	}
	return d
}

func (d *decoder) fail(reason string) { d.Fail(errors.New(reason)) }

// finish returns the first error. Trailing bytes are an error.
func (d *decoder) finish() error {
	if err := d.Finish(); err != nil {
		return fmt.Errorf("%w: %w", ErrMalformed, err)
	}
	return nil
}

// peek returns the next byte without consuming it, or 0 at the end of the input.
func (d *decoder) peek() byte {
	if d.Len() == 0 {
		return 0
	}
	return d.Rest()[0]
}

// enum reads a value of an enumeration that is numbered from 0 to last. It fails for any other value.
func enum[T ~int8](d *decoder, last T, name string) T {
	v := T(d.Byte())
	if v < 0 || v > last {
		d.fail("unknown " + name)
	}
	return v
}

// flags reads a byte of flags. It fails if a bit outside mask is set.
func (d *decoder) flags(mask byte) byte {
	v := d.Byte()
	if v&^mask != 0 {
		d.fail("unknown flags")
		return 0
	}
	return v
}

// bytes reads a byte string. It returns nil for an empty string.
func (d *decoder) bytes() []byte {
	if b := d.Bytes(); len(b) > 0 {
		return b
	}
	return nil
}

// count reads the length of a list. It fails if the remaining input is too short for that many elements.
func (d *decoder) count(minElemSize int) int {
	n := d.Uint()
	if n > uint64(d.Len()/minElemSize) {
		d.fail("a list claims more elements than the remaining input can hold")
		return 0
	}
	return int(n)
}
