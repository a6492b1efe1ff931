package group

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/klauspost/compress/s2"
)

// An entry's data begins with two bytes: entryFormat and the entry's kind. The table shows the fields that follow for
// each kind. Integers are varints. This layout is part of the log's format, and should not be changed:
//
//	kind        fields
//	fence       epoch
//	effects     epoch | number | payload
//	decision    epoch | number | length of payload | payload | effects on the other groups
//	completion  epoch | number | id of the decision | payload
//	piece       epoch | number | count of earlier pieces | compressed chunk
//	end         epoch | number | count of earlier pieces | last compressed chunk
//
// "number" counts the group's entries within the epoch. "payload" is this group's encoded mvcc.Effects.
//
// A compressed entry is the byte compressedFormat, followed by the whole entry compressed with S2. Kubernetes objects
// shrink to about half their size. A very large entry is instead split into chunks, which are compressed separately
// (pieces.go).
const (
	entryFormat      = 1
	compressedFormat = 2
)

const (
	// worthCompressing is the minimum size of data that is compressed.
	worthCompressing = 512
	// maxExpansion is a generous bound on S2's compression ratio. Data that declares a higher ratio is damaged.
	maxExpansion = 1 << 24
)

// compressor holds the buffers in which entries are built and compressed. It is not safe for concurrent use.
type compressor struct{ spare, scratch []byte }

// maxScratch limits the size of the buffers that a compressor keeps. It is enough for an entry of maxEntryBytes.
const maxScratch = 2 * maxEntryBytes

// buffer returns a buffer for an entry of the given size. The caller owns the buffer until it calls pack or free.
func (c *compressor) buffer(bytes int) []byte {
	if b := c.spare; cap(b) >= bytes {
		c.spare = nil
		return b[:0]
	}
	return make([]byte, 0, bytes)
}

// free gives b back to the compressor, which may reuse it. The caller must not use b afterwards.
func (c *compressor) free(b []byte) {
	if cap(b) > cap(c.spare) && cap(b) <= maxScratch {
		c.spare = b
	}
}

// pack prepares data for the raft log: it compresses the data if that is worthwhile, and trims excess capacity. The
// caller owns the result, and must not use data afterwards.
func (c *compressor) pack(data []byte) []byte {
	packed := c.compress(data)
	if len(packed) == len(data) {
		if cap(data)-len(data) <= len(data)/4+worthCompressing {
			return data
		}
		packed = bytes.Clone(data)
	}
	c.free(data)
	return packed
}

// compress returns the compressed data, or data itself if compression would save less than an eighth.
func (c *compressor) compress(data []byte) []byte {
	if len(data) < worthCompressing || len(data) >= worthSampling && looksRandom(data) {
		return data
	}
	dst := c.scratch
	n := 1 + s2.MaxEncodedLen(len(data))
	if n == 0 {
		return data // too long for the S2 compressor
	}
	if len(dst) < n {
		if dst = make([]byte, n); n <= maxScratch {
			c.scratch = dst
		}
	}
	dst[0] = compressedFormat
	small := s2.Encode(dst[1:], data)
	if len(small) > len(data)-len(data)/8 {
		return data
	}
	return bytes.Clone(dst[:1+len(small)])
}

const (
	// sampled is the number of bytes that looksRandom examines, each from a different 8-byte word.
	sampled       = 512
	worthSampling = 8 * sampled
)

// looksRandom reports whether all byte values are about equally frequent, as in encrypted or compressed data. S2 cannot
// shrink such data. REQUIRES: len(data) >= worthSampling.
func looksRandom(data []byte) bool {
	var counts [256]uint16
	step := len(data) / sampled
	for i := range sampled {
		// Take evenly spaced samples, shifted by 0 to 7 bytes. In an array of 64-bit integers, the shift makes the
		// samples cover all eight bytes of an integer.
		counts[data[i*step&^7+i%8]]++
	}
	// Measure how uneven the counts are by summing their squares. For random data, the sum is close to the constant
	// below. For text, it is many times larger.
	const expected = sampled + sampled*(sampled-1)/256
	sum := 0
	for _, n := range counts {
		sum += int(n) * int(n)
	}
	return sum < expected+expected/4
}

// decompress decodes S2 data. It must accept valid data of any size, because a member that rejected a committed entry
// would fail at every restart.
func decompress(data []byte) ([]byte, error) {
	n, err := s2.DecodedLen(data)
	if err == nil && n/maxExpansion > len(data) {
		err = fmt.Errorf("a compressed raft entry (%d bytes) declares an invalid uncompressed size of %d bytes", len(data), n)
	}
	if err == nil {
		data, err = s2.Decode(nil, data)
	}
	if err != nil {
		return nil, fmt.Errorf("decompress: %w", err)
	}
	return data, nil
}

// entryLength returns the uncompressed size of an entry.
func entryLength(data []byte) int {
	if len(data) > 0 && data[0] == compressedFormat {
		if n, err := s2.DecodedLen(data[1:]); err == nil {
			return n
		}
	}
	return len(data)
}

// Kind is the type of an entry.
type Kind byte

// The kinds of entries. Their values are part of the log's format.
const (
	KindEffects    Kind = 1
	KindFence      Kind = 2
	KindDecision   Kind = 3
	KindCompletion Kind = 4
	KindPiece      Kind = 5
	KindEnd        Kind = 6
)

// entry is a decoded entry. Its byte slices alias the encoded data, unless the data was compressed.
type entry struct {
	kind          Kind
	epoch, number uint64
	// id depends on the kind of entry. In a completion, it identifies the decision that is being completed. In a piece
	// of a split entry, it is the piece's index, starting at 0.
	id uint64
	// effects holds the encoded effects. For KindPiece and KindEnd, it holds an S2-compressed part of the split entry.
	effects []byte
	// others holds the effects on the groups other than core, if kind is KindDecision.
	others []byte
}

// isFence reports whether an entry is a fence. A fence is never compressed.
func isFence(data []byte) bool {
	return len(data) > 1 && data[0] == entryFormat && Kind(data[1]) == KindFence
}

// appendHeader appends the header of a KindEffects entry. The caller appends the effects.
func appendHeader(dst []byte, epoch, number uint64) []byte {
	dst = append(dst, entryFormat, byte(KindEffects))
	dst = binary.AppendUvarint(dst, epoch)
	return binary.AppendUvarint(dst, number)
}

// encode encodes an entry of any kind.
func (e *entry) encode() []byte {
	dst := make([]byte, 0, len(e.effects)+len(e.others)+64)
	dst = append(dst, entryFormat, byte(e.kind))
	dst = binary.AppendUvarint(dst, e.epoch)
	if e.kind == KindFence {
		return dst
	}
	dst = binary.AppendUvarint(dst, e.number)
	switch e.kind {
	case KindDecision:
		dst = binary.AppendUvarint(dst, uint64(len(e.effects)))
	case KindCompletion, KindPiece, KindEnd:
		dst = binary.AppendUvarint(dst, e.id)
	case KindEffects, KindFence:
	}
	dst = append(dst, e.effects...)
	return append(dst, e.others...)
}

var errShortEntry = errors.New("the raft entry is too short")

func decodeEntry(data []byte) (entry, error) {
	var e entry
	if len(data) > 0 && data[0] == compressedFormat {
		var err error
		if data, err = decompress(data[1:]); err != nil {
			return e, err
		}
	}
	if len(data) < 2 {
		return e, errShortEntry
	}
	e.kind = Kind(data[1])
	if data[0] != entryFormat || e.kind < KindEffects || e.kind > KindEnd {
		return e, fmt.Errorf("unknown entry format %d or kind %d; a newer Pebbledash may have written the entry",
			data[0], data[1])
	}
	data = data[2:]
	var length uint64
	fields := [...]*uint64{&e.epoch, &e.number, &e.id}
	n := 2
	switch e.kind {
	case KindFence:
		n = 1
	case KindCompletion, KindPiece, KindEnd:
		n = 3
	case KindDecision:
		n, fields[2] = 3, &length
	case KindEffects:
	}
	for _, field := range fields[:n] {
		v, size := binary.Uvarint(data)
		if size <= 0 {
			return e, errShortEntry
		}
		*field, data = v, data[size:]
	}
	e.effects = data
	switch {
	case e.kind == KindFence && len(data) > 0:
		return e, errors.New("a fence entry must have no payload, but this entry has one")
	case e.kind == KindDecision:
		if length > uint64(len(data)) {
			return e, errShortEntry
		}
		e.effects, e.others = data[:length], data[length:]
	}
	return e, nil
}
