package group

import (
	"encoding/binary"
	"errors"
	"fmt"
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

// isNext reports whether e has the group's current epoch and the next number in sequence. A piece must also directly
// follow the pieces that the group has stored. If isNext returns false, replicas drop the entry, unless it is a newer
// fence (docs/protocol.md, section 2).
func (e *entry) isNext(epoch, lastNumber uint64, storedPieces int) bool {
	isPiece := e.kind == KindPiece || e.kind == KindEnd
	return e.epoch == epoch && e.number == lastNumber+1 && (!isPiece || e.id == uint64(storedPieces))
}

// isFence reports whether an entry is a fence. A fence is never compressed.
func isFence(data []byte) bool {
	return len(data) > 1 && data[0] == entryFormat && Kind(data[1]) == KindFence
}

func isCompressed(data []byte) bool { return len(data) > 0 && data[0] == compressedFormat }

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

func decodeEntry(data []byte) (entry, error) { return decodeEntryInto(nil, data) }

// decodeEntryInto decodes an entry. It decompresses into scratch if that is long enough, and the result then aliases it.
func decodeEntryInto(scratch, data []byte) (entry, error) {
	var e entry
	if isCompressed(data) {
		var err error
		if data, err = decompress(scratch, data[1:]); err != nil {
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
		n = 3
		fields[2] = &length
	case KindEffects:
	}
	for _, field := range fields[:n] {
		v, size := binary.Uvarint(data)
		if size <= 0 {
			return e, errShortEntry
		}
		*field = v
		data = data[size:]
	}
	e.effects = data
	switch {
	case e.kind == KindFence && len(data) > 0:
		return e, errors.New("a fence entry must have no payload, but this entry has one")
	case e.kind == KindDecision:
		if length > uint64(len(data)) {
			return e, errShortEntry
		}
		e.effects = data[:length]
		e.others = data[length:]
	}
	return e, nil
}
