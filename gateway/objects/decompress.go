package objects

import (
	"bytes"
	"compress/flate"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
)

// Decompress undoes kube-apiserver's compression of a value, if any. It fails if the value is encrypted or damaged.
func Decompress(value []byte) ([]byte, error) {
	if rest, ok := bytes.CutPrefix(value, encryptedPrefix); ok {
		return nil, &EncryptedError{Provider: providerOf(rest)}
	}
	return unframe(value)
}

// unframe decompresses a value that kube-apiserver has compressed (KEP-6264). It returns other values unchanged.
// The formats are:
//
//	0x00 "k8s"  0x00  checksum                   the object
//	0x00 "k8s"  0x01  checksum  length (LEB128)  the object as a raw DEFLATE stream
//
// The checksum is the CRC-32C of all other bytes, in little-endian order.
func unframe(value []byte) ([]byte, error) {
	if !bytes.HasPrefix(value, frameMagic) {
		return value, nil
	}
	const (
		checksumAt = 5
		bodyAt     = 9
	)
	if len(value) < bodyAt {
		return nil, errors.New("the compressed value is truncated")
	}
	algorithm := value[checksumAt-1]
	rest := value[bodyAt:]
	table := crc32.MakeTable(crc32.Castagnoli)
	if crc32.Update(crc32.Checksum(value[:checksumAt], table), table, rest) != binary.LittleEndian.Uint32(value[checksumAt:]) {
		return nil, errors.New("the compressed value has a wrong checksum")
	}
	var err error
	switch algorithm {
	case 0:
	case 1:
		rest, err = inflate(rest)
	default:
		return nil, fmt.Errorf("the value uses an unknown compression algorithm (%d)", algorithm)
	}
	if bytes.HasPrefix(rest, frameMagic) {
		return nil, errors.New("the value is compressed twice, which is not supported")
	}
	return rest, err
}

// inflate decompresses a value. The input is the original length as a uvarint, followed by a DEFLATE stream.
func inflate(rest []byte) ([]byte, error) {
	length, n := binary.Uvarint(rest)
	if n <= 0 || length > maxInflated {
		return nil, errors.New("the length prefix of the compressed value is malformed or too large")
	}
	r := flate.NewReader(bytes.NewReader(rest[n:]))
	// The length may be false, so allocate no more than the data can hold.
	const maxRatio = 1032
	buf := bytes.NewBuffer(make([]byte, 0, min(length, maxRatio*uint64(len(rest)))+bytes.MinRead))
	_, err := buf.ReadFrom(io.LimitReader(r, int64(length)+1))
	plain := buf.Bytes()
	if err == nil && uint64(len(plain)) != length {
		err = fmt.Errorf("the data does not decompress to the declared length of %d bytes", length)
	}
	if err != nil {
		return nil, fmt.Errorf("the compressed value is damaged: %w", err)
	}
	return plain, nil
}
