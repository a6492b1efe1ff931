package transport

import (
	"errors"

	"golang.org/x/net/http2/hpack"
)

// This file decodes header blocks (HPACK, RFC 7541).
//
// A client sends the same fields with nearly every call, so each field is validated only once, when it enters HPACK's
// dynamic table. A decoded block is a list of pointers to table entries, which makes a repeated request cheap to
// recognize.

const (
	// staticEntries is the length of the static table.
	staticEntries = 61
	// tableBytes is the maximum size of the dynamic table. It is the protocol's default.
	tableBytes = 4096
	// tableSlots is the maximum number of entries in the dynamic table: each entry counts as at least 32 bytes.
	tableSlots = 128
	// entryOverhead is the number of bytes that HPACK counts for a header field in addition to its name and value.
	entryOverhead = 32

	// recentSlots is the size of the cache of recent literal fields. maxRecentFieldBytes limits the size of a field in
	// that cache.
	recentSlots         = 32
	maxRecentFieldBytes = 256
)

var (
	errMalformedBlock = errors.New("transport: malformed header block")
	// errLargeList reports an oversized header list. The block was decoded to its end, so the decoder remains usable.
	errLargeList = errors.New("transport: the header list is too large")
)

// staticTable is HPACK's static table, indexed from 1.
var staticTable = func() (table [staticEntries + 1]*field) {
	at := 1
	d := hpack.NewDecoder(tableBytes, func(f hpack.HeaderField) {
		table[at] = newField(f.Name, f.Value)
		at++
	})
	for i := range staticEntries {
		if _, err := d.Write([]byte{0x80 | byte(i+1)}); err != nil {
			panic(err) // This cannot fail, because every index is in the static table.
		}
	}
	return table
}()

// decoder decodes a client's header blocks. The connection's reader owns it.
type decoder struct {
	// table is the dynamic table, stored as a ring.
	table   [tableSlots]*field
	newest  int // index of the latest entry
	entries int // number of entries
	size    int // size of the table in bytes
	maxSize int // upper bound on the table's size, in bytes
	// recent is a cache of literal header fields, indexed by a hash of their encoding.
	recent [recentSlots]*field

	// fields holds the most recently decoded block, without grpc-timeout.
	fields []*field
	// timeout is the grpc-timeout header of the most recently decoded block, or nil. It is stored separately because it
	// differs for every call, and would defeat the cache of parsed header lists.
	timeout *field
}

func (d *decoder) at(i uint64) *field {
	switch {
	case i == 0:
		return nil
	case i <= staticEntries:
		return staticTable[i]
	case i > staticEntries+uint64(d.entries):
		return nil
	}
	return d.table[(d.newest-int(i-staticEntries-1))&(tableSlots-1)]
}

// shrink evicts the oldest entries until the table fits in the given size, in bytes.
func (d *decoder) shrink(size int) {
	for d.size > size {
		oldest := (d.newest - d.entries + 1) & (tableSlots - 1)
		d.size -= d.table[oldest].size()
		d.table[oldest] = nil
		d.entries--
	}
}

func (d *decoder) add(f *field) {
	if f.size() > d.maxSize {
		d.shrink(0)
		return
	}
	d.shrink(d.maxSize - f.size())
	d.newest = (d.newest + 1) & (tableSlots - 1)
	d.table[d.newest] = f
	d.entries++
	d.size += f.size()
}

// decode decodes a whole header block. If it returns errMalformedBlock, the decoder's dynamic table no longer
// matches the client's table.
func (d *decoder) decode(b []byte, maxList int) error {
	clear(d.fields)
	d.fields = d.fields[:0]
	d.timeout = nil
	list := 0
	sawField := false
	for len(b) > 0 {
		var f *field
		var err error
		switch c := b[0]; {
		case c&0x80 != 0: // an indexed field
			var i uint64
			if i, b, err = readNumber(b, 7); err != nil {
				return err
			}
			if f = d.at(i); f == nil {
				return errMalformedBlock
			}
		case c&0xe0 == 0x20: // a table size update, which must precede all fields
			var size uint64
			if size, b, err = readNumber(b, 5); err != nil || size > tableBytes || sawField {
				return errMalformedBlock
			}
			d.maxSize = int(size)
			d.shrink(d.maxSize)
			continue
		case c&0x40 != 0: // a literal field that is added to the table
			if f, b, err = d.literal(b, 6); err != nil {
				return err
			}
			d.add(f)
		default:
			if f, b, err = d.literal(b, 4); err != nil {
				return err
			}
		}
		sawField = true
		if list += f.size(); list > maxList {
			continue // Keep decoding, because later fields may change HPACK's dynamic table.
		}
		if f.kind == fieldTimeout {
			d.timeout = f
			continue
		}
		d.fields = append(d.fields, f)
	}
	if list > maxList {
		return errLargeList
	}
	return nil
}

// literal decodes an HPACK literal field. The field's name is either a string or a table index.
func (d *decoder) literal(b []byte, bits uint) (f *field, rest []byte, err error) {
	i, b, err := readNumber(b, bits)
	if err != nil {
		return nil, nil, err
	}
	var name string
	if i == 0 {
		var raw []byte
		if raw, b, err = readString(b); err != nil {
			return nil, nil, err
		}
		if name, err = decodeString(raw); err != nil {
			return nil, nil, err
		}
	} else if n := d.at(i); n != nil {
		name = n.name
	} else {
		return nil, nil, errMalformedBlock
	}
	raw, b, err := readString(b)
	if err != nil {
		return nil, nil, err
	}
	var slot **field
	if len(name)+len(raw) <= maxRecentFieldBytes && name != timeoutHeaderName {
		slot = &d.recent[(len(name)*7+len(raw)*5+int(raw[len(raw)-1])+int(raw[len(raw)/2])*3)%recentSlots]
		if f := *slot; f != nil && f.raw == string(raw) && f.name == name {
			return f, b, nil
		}
	}
	value, err := decodeString(raw)
	if err != nil {
		return nil, nil, err
	}
	f = newField(name, value)
	if slot != nil {
		f.raw = string(raw)
		*slot = f
	}
	return f, b, nil
}

// readNumber reads an integer that starts in the low bits of b[0] (RFC 7541, 5.1).
func readNumber(b []byte, bits uint) (n uint64, rest []byte, err error) {
	maxPrefix := uint64(1)<<bits - 1
	n = uint64(b[0]) & maxPrefix
	b = b[1:]
	if n < maxPrefix {
		return n, b, nil
	}
	const maxShift = 28 // A valid index, length or table size never needs a larger shift.
	for shift := uint(0); len(b) > 0 && shift <= maxShift; shift += 7 {
		c := b[0]
		b = b[1:]
		n += uint64(c&0x7f) << shift
		if c < 0x80 {
			return n, b, nil
		}
	}
	return 0, nil, errMalformedBlock
}

// readString returns the next string without decoding it. The result includes the length prefix (RFC 7541, 5.2).
func readString(b []byte) (raw, rest []byte, err error) {
	if len(b) == 0 {
		return nil, nil, errMalformedBlock
	}
	n, rest, err := readNumber(b, 7)
	if err != nil || n > uint64(len(rest)) {
		return nil, nil, errMalformedBlock
	}
	return b[:len(b)-len(rest)+int(n)], rest[n:], nil
}

// decodeString decodes the result of readString. The decoded string is at most 8/5 times as long as raw.
func decodeString(raw []byte) (string, error) {
	n, text, err := readNumber(raw, 7)
	if err != nil || n != uint64(len(text)) {
		return "", errMalformedBlock
	}
	if raw[0]&0x80 == 0 {
		return string(text), nil
	}
	s, err := hpack.HuffmanDecodeToString(text)
	if err != nil {
		return "", errMalformedBlock
	}
	return s, nil
}
