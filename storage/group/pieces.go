package group

import (
	"errors"
	"fmt"
	"slices"

	"github.com/klauspost/compress/s2"

	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// A very large entry is split into pieces, because it might not fit in a message, and would delay other groups. Each
// piece carries the entry's epoch and number. The changes take effect with the last piece (docs/protocol.md, 2).

const (
	// defaultPieceBytes is the default uncompressed size of the pieces into which a very large log entry is split.
	defaultPieceBytes = 1 << 20
	// An entry is split if it exceeds splitThresholdPieces * Config.PieceBytes.
	splitThresholdPieces = 4
	// maxProposedBytes limits the total size of the pieces that are proposed to raft but not yet applied. It keeps one
	// huge entry from delaying the writes of other groups.
	maxProposedBytes = 4 << 20
	// maxChangeBytes limits the size of one request's changes. Several copies of the changes stay in memory until they
	// are applied.
	maxChangeBytes = 1 << 30
)

// ErrTooLarge means that a request's changes exceed maxChangeBytes. The request had no effect.
var ErrTooLarge = errors.New("group: the request changes more than 1 GiB of data, which is the limit")

// Limits returns the limits that apply to one request at the given format level.
func Limits(formats Formats) evaluate.Limits {
	return evaluate.Limits{Bytes: maxChangeBytes, TooLarge: ErrTooLarge, MaxListedKeys: maxListedKeys, MarksImports: formats >= HeadFormats}
}

// maxListedKeys is the maximum number of keys that a request deletes one by one. Deleting this many keys takes tens of
// milliseconds. A larger deletion becomes a bulk delete.
const maxListedKeys = 2048

// needsSplit reports whether an entry of the given size must be split into pieces.
func (g *Group) needsSplit(bytes int) bool {
	return bytes > splitThresholdPieces*g.cfg.PieceBytes
}

// split divides an entry into pieces. It proposes all pieces except the last, which it returns.
func (g *Group) split(e inflightEntry) inflightEntry {
	if g.cfg.beforeSplit != nil {
		g.cfg.beforeSplit()
	}
	g.cfg.Logger.Info("splitting a large request into several raft entries", "bytes", len(e.data), "pieces", 1+(len(e.data)-1)/g.cfg.PieceBytes)
	rest := e.data
	g.splitProposals = e.waiting
	for ; len(rest) > g.cfg.PieceBytes; rest = rest[g.cfg.PieceBytes:] {
		data := g.compressor.encodePiece(KindPiece, e.epoch, e.number, e.piece, rest[:g.cfg.PieceBytes])
		g.applier.inflight.add(inflightEntry{epoch: e.epoch, number: e.number, piece: e.piece, isPiece: true, data: data})
		e.piece++
		g.proposePending()
		g.yieldToRaft()
	}
	g.splitProposals = nil
	e.isPiece = true
	e.data = g.compressor.encodePiece(KindEnd, e.epoch, e.number, e.piece, rest)
	return e
}

func (c *compressor) encodePiece(kind Kind, epoch, number, before uint64, bytes []byte) []byte {
	if n := s2.MaxEncodedLen(len(bytes)); len(c.scratch) < n {
		c.scratch = make([]byte, n)
	}
	e := entry{kind: kind, epoch: epoch, number: number, id: before, effects: s2.Encode(c.scratch, bytes)}
	return e.encode()
}

// joinPieces reassembles an entry from its earlier pieces and its last piece. It must accept a valid entry of any size,
// because the entry is already committed.
func joinPieces(earlier [][]byte, last entry) (entry, error) {
	pieces := append(slices.Clip(earlier), last.effects)
	length := 0
	for _, p := range pieces {
		n, err := s2.DecodedLen(p)
		if err == nil && n/maxExpansion > len(p) {
			err = fmt.Errorf("a compressed part of a raft entry (%d bytes) declares an invalid uncompressed size of %d "+
				"bytes", len(p), n)
		}
		if err != nil {
			return entry{}, fmt.Errorf("piece: %w", err)
		}
		length += n
	}
	data := make([]byte, length)
	at := 0
	for _, p := range pieces {
		got, err := s2.Decode(data[at:], p)
		if err != nil {
			return entry{}, fmt.Errorf("piece: %w", err)
		}
		at += len(got)
	}
	e, err := decodeEntry(data)
	if err == nil && (e.kind == KindFence || e.kind >= KindPiece || e.epoch != last.epoch || e.number != last.number) {
		err = fmt.Errorf("the pieces of a large raft entry (epoch %d, number %d) were joined, "+
			"but the result has the wrong header: got kind %d, epoch %d, number %d",
			last.epoch, last.number, e.kind, e.epoch, e.number)
	}
	return e, err
}

// addPiece handles one piece of a split entry. If more pieces will follow, it saves e in batch and returns false. If e
// is the last piece, it joins all the pieces, and returns the whole entry and true.
func addPiece(batch *mvcc.Batch, e entry) (assembled entry, ok bool, err error) {
	if e.kind == KindPiece {
		return e, false, batch.Stage(e.effects)
	}
	if assembled, err = joinPieces(batch.Staged(), e); err != nil {
		return assembled, false, err
	}
	return assembled, true, batch.Unstage()
}

// isEnd reports whether data is the last piece of a split entry.
func isEnd(data []byte) bool {
	return len(data) > 1 && data[0] == entryFormat && Kind(data[1]) == KindEnd
}
