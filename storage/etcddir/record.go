package etcddir

import (
	"bytes"
	"encoding/binary"
	"errors"
	"hash/crc32"

	"google.golang.org/protobuf/encoding/protowire"
)

// A file of the log is a sequence of frames, followed by zeros:
//
//	length (7, little-endian) | 0x80 + padding, or 0 (1) | record | padding to a multiple of 8
//
// A record is a protobuf message {1: kind, 2: checksum, 3: data}. The checksum is the CRC-32C of the data of all records
// up to this one. The first record of a file repeats the last checksum of the previous file.
const (
	kindMetadata = iota + 1
	kindEntry
	kindHardState
	kindChecksum
	kindSnapshot

	headerBytes = 8
	sectorBytes = 512
)

// A message holds the fields 1 to 4 of a protobuf message, by number.
type message [5]struct {
	num  uint64
	data []byte
}

func parseMessage(b []byte) (m message, err error) {
	for len(b) > 0 {
		field, kind, size := protowire.ConsumeField(b)
		if size < 0 {
			return m, protowire.ParseError(size)
		}
		switch _, _, n := protowire.ConsumeTag(b); {
		case int(field) >= len(m):
		case kind == protowire.VarintType:
			m[field].num, _ = protowire.ConsumeVarint(b[n:])
		case kind == protowire.BytesType:
			m[field].data, _ = protowire.ConsumeBytes(b[n:])
		}
		b = b[size:]
	}
	return m, nil
}

// numbers encodes the fields 1, 2, and so on of a message.
func numbers(values ...uint64) (b []byte) {
	for i, v := range values {
		b = appendNumber(b, protowire.Number(i+1), v)
	}
	return b
}

func appendNumber(b []byte, field protowire.Number, v uint64) []byte {
	return protowire.AppendVarint(protowire.AppendTag(b, field, protowire.VarintType), v)
}

func appendData(b []byte, field protowire.Number, data []byte) []byte {
	return protowire.AppendBytes(protowire.AppendTag(b, field, protowire.BytesType), data)
}

func checksum(sum uint32, data []byte) uint32 {
	return crc32.Update(sum, crc32.MakeTable(crc32.Castagnoli), data)
}

func appendFrame(b, record []byte) []byte {
	header := uint64(len(record))
	padding := -len(record) & 7
	if padding > 0 {
		header |= uint64(0x80|padding) << 56
	}
	return append(append(binary.LittleEndian.AppendUint64(b, header), record...), make([]byte, padding)...)
}

// A chain reads or writes consecutive records.
type chain struct{ sum uint32 }

func (c *chain) append(b []byte, kind uint64, data []byte) []byte {
	c.sum = checksum(c.sum, data)
	return appendFrame(b, appendData(numbers(kind, uint64(c.sum)), 3, data))
}

var (
	errTorn     = errors.New("a record is incomplete")
	errChecksum = errors.New("a record has a wrong checksum")
)

// read calls fn for each record of a file. It returns errTorn if a record looks like an interrupted write.
func (c *chain) read(file []byte, fn func(kind uint64, m message) error) error {
	for at := 0; at+headerBytes <= len(file); {
		header := binary.LittleEndian.Uint64(file[at:])
		if header == 0 {
			return nil
		}
		at += headerBytes
		size := header & (1<<56 - 1)
		if padding := header >> 56 & 7; (size+padding)%8 != 0 {
			return errChecksum
		}
		if size > uint64(len(file)-at) {
			return errTorn
		}
		end := at + int(size)
		record, err := parseMessage(file[at:end])
		kind := record[1].num
		sum := uint32(record[2].num)
		data := record[3].data
		if kind == kindChecksum && c.sum == 0 {
			c.sum = sum
		}
		if c.sum = checksum(c.sum, data); err != nil || c.sum != sum {
			if hasEmptySector(file, at, end) {
				return errTorn
			}
			return errChecksum
		}
		m, err := parseMessage(data)
		if err == nil {
			err = fn(kind, m)
		}
		if err != nil {
			return err
		}
		at = (end + 7) &^ 7
	}
	return nil
}

// hasEmptySector reports whether a sector that overlaps file[from:to] has only zeros after from.
func hasEmptySector(file []byte, from, to int) bool {
	for from < to {
		next := min((from/sectorBytes+1)*sectorBytes, len(file))
		if len(bytes.TrimLeft(file[from:next], "\x00")) == 0 {
			return true
		}
		from = next
	}
	return false
}
