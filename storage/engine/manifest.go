package engine

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"

	"github.com/cockroachdb/pebble/v2/record"

	"github.com/pebbledash/pebbledash/pkg/wire"
)

// A manifest is a log of edits, each of which adds and deletes files of a database.
//
// These are the tags of an edit's fields, as Pebble 2.1.7 writes them (internal/manifest/version_edit.go). Numbers are
// varints. A string is preceded by its length.
const (
	tagComparer       = 1   // name of the key comparer (a string)
	tagLog            = 2   // number of the oldest write-ahead log that is needed
	tagNextFile       = 3   // next unused file number
	tagLastSequence   = 4   // sequence number
	tagDeletedTable   = 6   // LSM level, file number
	tagNewTable       = 100 // LSM level, file number, size, first and last key, lowest and highest sequence number
	tagNewTableFields = 103 // like tagNewTable, followed by optional attributes (the table* tags below)
	tagNewBacking     = 105 // file number and size of a file that backs virtual tables
	tagDeletedBacking = 106 // file number of a backing file that is no longer used
	tagNewBlob        = 107 // blob file ID, file number, file size, total size of the values, creation time
	tagDeletedBlob    = 108 // blob file ID, file number

	tableEnd     = 1
	tableMarked  = 2  // tag of the "marked for LSM compaction" attribute
	tableTime    = 6  // creation time of the table (a string)
	tableBacking = 66 // number of a virtual table's backing file
	tableBlobs   = 69 // tag of the list of blob files that the table uses
)

// errUnknownManifest means that a manifest has a field or a sequence of edits that shortManifest does not
// support.
var errUnknownManifest = errors.New("engine: unsupported record in Pebble's MANIFEST file")

// manifestState holds the live files and counters that result from applying all edits in Pebble's MANIFEST file.
type manifestState struct {
	comparer []byte
	// numbers holds the newest values of tagLog, tagNextFile and tagLastSequence, indexed by tag.
	numbers  [tagLastSequence + 1]uint64
	tables   map[uint64]tableField // by file number
	backings map[uint64]uint64     // the size of each backing file, by file number
	blobs    map[uint64]blobField  // by blob file ID
}

// edit holds the files that one manifest record adds and deletes. Its byte slices are valid only until the next record
// is read.
type edit struct {
	newTables, deletedTables     []tableField
	newBackings, deletedBackings []backingField
	newBlobs, deletedBlobs       []blobField
}

type (
	tableField struct {
		level, number, size uint64
		// backing is the number of the file that holds a virtual table's data.
		backing uint64
		// isVirtual is set for a virtual table, which is a part of another SSTable file.
		isVirtual bool
		// keys holds the table's first and last key, and blobs the IDs of its blob files. keys is valid only as long as
		// the record.
		keys  Range
		blobs []uint64
		// field holds the raw bytes that describe this table in the manifest, including the leading tag.
		field []byte
	}
	backingField struct{ number, size uint64 }
	blobField    struct {
		id, number, size uint64
		field            []byte
	}
)

// shortManifest reads a manifest, and returns an equivalent one that lists only the live files. This saves memory in
// Open: to load a manifest, Pebble allocates ten times the file's size.
func shortManifest(in io.Reader) ([]byte, error) {
	m, err := readManifest(in)
	if err != nil {
		return nil, err
	}
	return m.file()
}

func newManifestState() *manifestState {
	return &manifestState{tables: map[uint64]tableField{}, backings: map[uint64]uint64{}, blobs: map[uint64]blobField{}}
}

// readManifest applies all edits of a manifest.
func readManifest(in io.Reader) (*manifestState, error) {
	m := newManifestState()
	records := record.NewReader(in, 0)
	var buf bytes.Buffer
	for {
		buf.Reset()
		r, err := records.Next()
		if err == nil {
			_, err = buf.ReadFrom(r)
		}
		if errors.Is(err, io.EOF) || record.IsInvalidRecord(err) {
			break // Like Pebble, ignore a tail that was not synced.
		}
		if err != nil {
			return nil, err
		}
		if err := m.applyRecord(buf.Bytes()); err != nil {
			return nil, err
		}
	}
	if len(m.comparer) == 0 {
		return nil, fmt.Errorf("%w: the comparer is missing", errUnknownManifest)
	}
	for _, t := range m.tables {
		if !m.backed(t) {
			return nil, fmt.Errorf("%w: the backing file of virtual sstable %d is not listed", errUnknownManifest, t.number)
		}
	}
	return m, nil
}

// file returns a manifest whose only edit adds the files of m.
func (m *manifestState) file() ([]byte, error) {
	var out bytes.Buffer
	w := record.NewWriter(&out)
	r, err := w.Next()
	if err == nil {
		_, err = r.Write(m.encode())
	}
	if err := errors.Join(err, w.Close()); err != nil {
		return nil, err
	}
	return out.Bytes(), nil
}

// applyRecord decodes one record of the manifest, and applies it to the list of files.
func (m *manifestState) applyRecord(row []byte) error {
	r := fieldReader{wire.NewReader(row)}
	var e edit
	for r.Len() > 0 {
		if err := m.decodeField(&r, &e); err != nil {
			return err
		}
	}
	if r.Err() != nil {
		return fmt.Errorf("%w: the record is truncated", errUnknownManifest)
	}
	return m.apply(&e)
}

// decodeField decodes the next tagged field of a record in Pebble's manifest.
func (m *manifestState) decodeField(r *fieldReader, e *edit) error {
	start := r.Rest()
	switch tag := r.Uint(); tag {
	case tagComparer:
		name := r.Bytes()
		if m.comparer != nil && !bytes.Equal(m.comparer, name) {
			return fmt.Errorf("%w: two records name different key comparers", errUnknownManifest)
		}
		m.comparer = bytes.Clone(name)
	case tagLog, tagNextFile, tagLastSequence:
		if n := r.Uint(); n != 0 {
			m.numbers[tag] = n
		}
	case tagDeletedTable:
		e.deletedTables = append(e.deletedTables, tableField{level: r.Uint(), number: r.Uint()})
	case tagNewTable, tagNewTableFields:
		t := tableField{level: r.Uint(), number: r.Uint(), size: r.Uint()}
		t.keys = Range{r.key(), r.key()}
		r.Uint()
		r.Uint()
		if tag == tagNewTableFields {
			if err := r.tableFields(&t); err != nil {
				return err
			}
		}
		t.field = start[:len(start)-r.Len()]
		e.newTables = append(e.newTables, t)
	case tagNewBacking:
		e.newBackings = append(e.newBackings, backingField{r.Uint(), r.Uint()})
	case tagDeletedBacking:
		e.deletedBackings = append(e.deletedBackings, backingField{number: r.Uint()})
	case tagNewBlob:
		b := blobField{id: r.Uint(), number: r.Uint(), size: r.Uint()}
		r.Uint()
		r.Uint()
		b.field = start[:len(start)-r.Len()]
		e.newBlobs = append(e.newBlobs, b)
	case tagDeletedBlob:
		e.deletedBlobs = append(e.deletedBlobs, blobField{id: r.Uint(), number: r.Uint()})
	default:
		return fmt.Errorf("%w: unknown field tag %d", errUnknownManifest, tag)
	}
	return nil
}

// apply applies an edit to m. It fails for an edit that Pebble would refuse, or would not write.
func (m *manifestState) apply(e *edit) error {
	invalidEdit := func(problem string, number uint64) error {
		return fmt.Errorf("%w: %s %d", errUnknownManifest, problem, number)
	}
	// Apply the edit's changes grouped by kind, as Pebble does. The order in which they were encoded does not matter.
	for _, b := range e.newBlobs {
		b.field = bytes.Clone(b.field)
		m.blobs[b.id] = b
	}
	for _, b := range e.deletedBlobs {
		existing, ok := m.blobs[b.id]
		if !ok {
			return invalidEdit("invalid deletion of blob file", b.id)
		}
		// When Pebble rewrites a blob file, one edit adds the new file and deletes the old file, both under the same
		// ID. Compare the file numbers to avoid deleting the new file.
		if existing.number == b.number {
			delete(m.blobs, b.id)
		}
	}
	for _, t := range e.deletedTables {
		if existing, ok := m.tables[t.number]; !ok || existing.level != t.level {
			return invalidEdit("invalid deletion of table", t.number)
		}
		delete(m.tables, t.number)
	}
	for _, b := range e.newBackings {
		if _, ok := m.backings[b.number]; ok {
			return invalidEdit("invalid addition of backing file", b.number)
		}
		m.backings[b.number] = b.size
	}
	for _, t := range e.newTables {
		if _, ok := m.tables[t.number]; ok || t.level > bottomLevel || !m.backed(t) {
			return invalidEdit("invalid addition of table", t.number)
		}
		t.field = bytes.Clone(t.field)
		m.tables[t.number] = t
	}
	for _, b := range e.deletedBackings {
		if _, ok := m.backings[b.number]; !ok {
			return invalidEdit("invalid deletion of backing file", b.number)
		}
		delete(m.backings, b.number)
	}
	return nil
}

// backed reports whether m contains the backing file of the virtual table t. It returns true for an ordinary table,
// which needs no backing file.
func (m *manifestState) backed(t tableField) bool {
	_, ok := m.backings[t.backing]
	return ok || !t.isVirtual
}

// encode returns the list of files as a single version edit, in the format of Pebble's MANIFEST file.
func (m *manifestState) encode() []byte {
	number := binary.AppendUvarint
	out := number(nil, tagComparer)
	out = number(out, uint64(len(m.comparer)))
	out = append(out, m.comparer...)
	for tag, n := range m.numbers {
		if n != 0 {
			out = number(number(out, uint64(tag)), n)
		}
	}
	for _, n := range slices.Sorted(maps.Keys(m.backings)) {
		out = number(number(number(out, tagNewBacking), n), m.backings[n])
	}
	for _, n := range slices.SortedFunc(maps.Keys(m.tables), func(a, b uint64) int {
		return cmp.Or(cmp.Compare(m.tables[a].level, m.tables[b].level), cmp.Compare(a, b))
	}) {
		out = append(out, m.tables[n].field...)
	}
	for _, id := range slices.Sorted(maps.Keys(m.blobs)) {
		out = append(out, m.blobs[id].field...)
	}
	return out
}

// fieldReader decodes the fields of a manifest record.
type fieldReader struct{ wire.Reader }

// key reads a key, and strips its sequence number and kind.
func (r *fieldReader) key() []byte {
	const trailerBytes = 8
	s := r.Bytes()
	return s[:max(0, len(s)-trailerBytes)]
}

// tableFields reads the tagged fields of a table, up to tableEnd.
func (r *fieldReader) tableFields(t *tableField) error {
	for r.Err() == nil {
		switch tag := r.Uint(); tag {
		case tableEnd:
			return nil
		case tableMarked, tableTime:
			r.Bytes()
		case tableBacking:
			t.backing = r.Uint()
			t.isVirtual = true
		case tableBlobs:
			r.Uint()
			for n := r.Uint(); n > 0 && r.Err() == nil; n-- {
				t.blobs = append(t.blobs, r.Uint())
				r.Uint()
			}
		default:
			return fmt.Errorf("%w: unknown tag %d in the metadata of an sstable", errUnknownManifest, tag)
		}
	}
	return nil
}
