package raftlog

import (
	"encoding/binary"
	"errors"
	"hash/crc32"
	"io"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// These are the kinds of items in a record. See doc.go for the format.
const (
	itemOldestNeeded = 'f'
	itemState        = 's'
	itemRestart      = 'r'
	itemTruncate     = 't'
	itemEntry        = 'e'
	itemHardState    = 'h'
	itemEnd          = 'z'
)

const (
	idBytes = 8
	// entryHeaderBytes is the encoded length of an itemEntry, not counting the entry's data.
	entryHeaderBytes = 3 + 8 + 8 + 1 + 4 + 4
	// bufferBytes is the approximate size of the write buffer. Larger data bypasses it.
	bufferBytes = 64 << 10
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// errBadRecord means that a record is incomplete or invalid.
var errBadRecord = errors.New("raftlog: the record is incomplete or invalid")

// recordWriter writes records to a log file. Errors are sticky, and recordWriter.end returns them.
type recordWriter struct {
	file engine.File
	// offset is the file offset of the next write.
	offset int64
	buf    []byte
	// The checksum already covers buf[:checksummed].
	checksummed int
	sum         uint32
	err         error
}

func (w *recordWriter) begin(id uint64) {
	w.buf = w.buf[:0]
	w.checksummed = 0
	w.sum = 0
	w.uint64(id)
}

func (w *recordWriter) item(kind byte, g mvcc.GroupID) {
	w.buf = append(w.buf, kind, byte(g>>8), byte(g))
}

func (w *recordWriter) uint64(n uint64) { w.buf = binary.BigEndian.AppendUint64(w.buf, n) }

func (w *recordWriter) position(p Position) {
	w.uint64(p.Index)
	w.uint64(p.Term)
}

func (w *recordWriter) hardState(row []byte) {
	w.buf = binary.BigEndian.AppendUint16(w.buf, uint16(len(row)))
	w.buf = append(w.buf, row...)
}

// entry appends a raft entry to the current record, and returns the file offset at which its encoding starts.
func (w *recordWriter) entry(g mvcc.GroupID, e *raftpb.Entry) (offset int64) {
	offset = w.offset + int64(len(w.buf))
	w.item(itemEntry, g)
	w.uint64(e.GetIndex())
	w.uint64(e.GetTerm())
	w.buf = append(w.buf, byte(e.GetType()))
	data := e.GetData()
	w.buf = binary.BigEndian.AppendUint32(w.buf, uint32(len(data)))
	w.buf = binary.BigEndian.AppendUint32(w.buf, crc32.Checksum(data, castagnoli))
	w.addSum()
	if len(data) < bufferBytes {
		w.buf = append(w.buf, data...)
	}
	if w.checksummed = len(w.buf); w.checksummed >= bufferBytes || len(data) >= bufferBytes {
		w.flush()
	}
	if len(data) >= bufferBytes {
		w.write(data)
	}
	return offset
}

// addSum extends the checksum to cover the rest of w.buf.
func (w *recordWriter) addSum() {
	w.sum = crc32.Update(w.sum, castagnoli, w.buf[w.checksummed:])
	w.checksummed = len(w.buf)
}

func (w *recordWriter) flush() {
	w.write(w.buf)
	w.buf = w.buf[:0]
	w.checksummed = 0
}

func (w *recordWriter) write(p []byte) {
	if w.err == nil {
		_, w.err = w.file.WriteAt(p, w.offset)
	}
	w.offset += int64(len(p))
}

// end finishes the record and writes its remaining buffered bytes.
func (w *recordWriter) end() error {
	w.buf = append(w.buf, itemEnd)
	w.addSum()
	w.buf = binary.BigEndian.AppendUint32(w.buf, w.sum)
	w.flush()
	return w.err
}

// item is one decoded part of a record, such as a raft entry or a truncation.
type item struct {
	kind     byte
	group    mvcc.GroupID
	position Position
	// last is the position of the raft log's last entry. It is set only if kind is itemState.
	last Position
	// oldestNeeded is the number of the oldest log file that is still needed. It is set only if kind is
	// itemOldestNeeded.
	oldestNeeded uint64
	hardState    []byte
	// entry is the location of the raft entry in the log's files. It is set only if kind is itemEntry.
	entry entryLocation
}

// recordReader reads records from a log file. It returns errBadRecord for an incomplete one.
type recordReader struct {
	in io.Reader // in is a buffered reader.
	id uint64
	// offset is the file offset of the next read.
	offset int64
	sum    uint32
	items  []item
	data   []byte
	// ignoresData makes a record count as complete even if the data of an entry is damaged.
	ignoresData bool
	// err is the first error. Once it is set, all reads return zeros.
	err error
}

// read reads the next record. The items are valid until the next call.
func (r *recordReader) read() ([]item, error) {
	r.sum = 0
	r.items = r.items[:0]
	r.require(r.uint64() == r.id)
	for r.err == nil {
		it := item{entry: entryLocation{offset: r.offset}}
		if it.kind = r.take(1)[0]; it.kind == itemEnd {
			r.require(binary.BigEndian.Uint32(r.bytes(4)) == r.sum)
			break
		}
		r.item(&it)
		r.items = append(r.items, it)
	}
	if r.err != nil {
		return nil, r.err
	}
	return r.items, nil
}

// require sets r.err to errBadRecord if ok is false. It does not overwrite an earlier I/O error, because callers treat
// errBadRecord as the end of the log, and would miss the I/O error.
func (r *recordReader) require(ok bool) {
	if !ok && r.err == nil {
		r.err = errBadRecord
	}
}

func (r *recordReader) item(it *item) {
	it.group = mvcc.GroupID(binary.BigEndian.Uint16(r.take(2)))
	switch it.kind {
	case itemOldestNeeded:
		it.oldestNeeded = r.uint64()
	case itemState:
		it.position = r.position()
		it.last = r.position()
		it.hardState = r.hardState()
	case itemRestart, itemTruncate:
		it.position = r.position()
	case itemHardState:
		it.hardState = r.hardState()
	case itemEntry:
		r.entry(it)
	default:
		r.require(false)
	}
}

func (r *recordReader) entry(it *item) {
	it.position = r.position()
	b := r.take(1 + 4 + 4)
	length := binary.BigEndian.Uint32(b[1:])
	want := binary.BigEndian.Uint32(b[5:])
	it.entry.term = it.position.Term
	it.entry.length = length
	it.entry.entryType = b[0]
	sum := uint32(0)
	for left := int64(length); left > 0 && r.err == nil; left -= bufferBytes {
		sum = crc32.Update(sum, castagnoli, r.bytes(int(min(left, bufferBytes))))
	}
	r.require(sum == want || r.ignoresData)
}

func (r *recordReader) position() Position { return Position{r.uint64(), r.uint64()} }

func (r *recordReader) hardState() []byte {
	length := binary.BigEndian.Uint16(r.take(2))
	return append([]byte{}, r.take(int(length))...)
}

func (r *recordReader) uint64() uint64 { return binary.BigEndian.Uint64(r.take(8)) }

// take reads n bytes and adds them to the checksum. The returned slice is valid until the next call.
func (r *recordReader) take(n int) []byte {
	b := r.bytes(n)
	r.sum = crc32.Update(r.sum, castagnoli, b)
	return b
}

func (r *recordReader) bytes(n int) []byte {
	if cap(r.data) < n {
		r.data = make([]byte, max(n, 4<<10))
	}
	b := r.data[:n]
	if r.err == nil {
		_, r.err = io.ReadFull(r.in, b)
		r.offset += int64(n)
	}
	if errors.Is(r.err, io.EOF) || errors.Is(r.err, io.ErrUnexpectedEOF) {
		r.err = errBadRecord
	}
	if r.err != nil {
		clear(b)
	}
	return b
}

// decodeEntry decodes an itemEntry. It returns false if row is damaged, or has the wrong group or index.
func decodeEntry(g mvcc.GroupID, index uint64, row []byte) (*raftpb.Entry, bool) {
	data := row[entryHeaderBytes:]
	be := binary.BigEndian
	if row[0] != itemEntry || mvcc.GroupID(be.Uint16(row[1:])) != g || be.Uint64(row[3:]) != index ||
		be.Uint32(row[20:]) != uint32(len(data)) || be.Uint32(row[24:]) != crc32.Checksum(data, castagnoli) {
		return nil, false
	}
	term := be.Uint64(row[11:])
	return &raftpb.Entry{Index: &index, Term: &term, Type: raftpb.EntryType(row[19]).Enum(), Data: data}, true
}
