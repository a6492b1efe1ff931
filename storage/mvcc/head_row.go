package mvcc

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/cespare/xxhash/v2"

	"github.com/pebbledash/pebbledash/pkg/wire"
	"github.com/pebbledash/pebbledash/storage/engine"
)

// Pebble keeps a large row in a blob file, so reading a version's metadata would read and decompress its value. A key
// with a large value therefore has a "head row": a copy of the metadata of its last large version. The head row has no
// revision in its Pebble key, and so comes directly before the key's versions.
//
// A head row names the revision that it describes, and readers use it only for that version. So a missing or outdated
// head row costs time, but never changes an answer.

// headRow is a decoded head row. The zero value describes no version.
type headRow struct {
	Head
	sub int64
}

func needsHeadRow(recordBytes int) bool { return recordBytes >= engine.MinBlobValueBytes }

// isHeadRow reports whether a Pebble key of tableData is that of a head row.
func isHeadRow(rowKey []byte) bool { return rowKey[len(rowKey)-1] == 0 }

func (g GroupID) headKey(dst, key []byte) []byte { return g.dataPrefix(dst, key) }

// append encodes h. The encoding is part of the file format, and should not be changed.
func (h *headRow) append(dst []byte) []byte {
	dst = binary.AppendUvarint(binary.AppendUvarint(dst, uint64(h.Mod)), uint64(h.sub))
	return appendRecord(dst, h.Head, nil)
}

func (h *headRow) decode(row []byte) error {
	r := wire.NewReader(row)
	h.Mod = r.Int()
	h.sub = r.Int()
	h.Create = r.Int()
	h.Version = r.Int()
	h.Lease = r.Int()
	if r.Finish() != nil {
		return fmt.Errorf("mvcc: the copy of a key's metadata is malformed (%d bytes)", len(row))
	}
	return nil
}

// read decodes the iterator's current row.
func (h *headRow) read(it *engine.Iterator) error {
	row, err := it.ValueAndErr()
	if err != nil {
		return err
	}
	return h.decode(row)
}

func (h *headRow) describes(rev Revision) bool { return h.Mod == rev.Main && h.sub == rev.Sub }

// maxOverwrittenHeadRows is the number of overwritten head rows from which a seek is cheaper than a step. A memtable
// keeps them all, and a step walks each of them.
const maxOverwrittenHeadRows = 32

// skip moves an iterator of tableData to a version, unless it is at one. It reads the head row that it passes into h.
// ok is false at the end, and after an error. seek is the kind of seek that has positioned the iterator, and *buf is a
// scratch buffer.
func (h *headRow) skip(it *engine.Iterator, seek func(*engine.Iterator, []byte) bool, buf *[]byte) (ok bool, err error) {
	for isHeadRow(it.Key()) {
		if err := h.read(it); err != nil {
			return false, err
		}
		if h.Version > maxOverwrittenHeadRows {
			*buf = engine.AppendVersion(append((*buf)[:0], engine.Prefix(it.Key())...), maxRevision, 0)
			ok = seek(it, *buf)
		} else {
			ok = it.Next()
		}
		if !ok {
			return false, it.Error()
		}
	}
	return true, nil
}

// newestVersion returns a key's metadata as of the given main revision, and reports whether the key exists at that
// revision. It ignores pending bulk deletes, and uses *seek as a scratch buffer.
func newestVersion(s *Store, data *engine.Iterator, seek *[]byte, key []byte, main int64) (h Head, live bool, err error) {
	*seek = s.group.headKey((*seek)[:0], key)
	if !data.SeekPrefixGE(*seek) {
		return h, false, data.Error()
	}
	var row headRow
	if ok, err := row.skip(data, (*engine.Iterator).SeekPrefixGE, seek); !ok {
		return h, false, err
	}
	_, rev, err := splitDataKey(data.Key())
	if err == nil && rev.Main > main {
		if *seek = s.group.dataSeek((*seek)[:0], key, main); !data.SeekPrefixGE(*seek) {
			return h, false, data.Error()
		}
		_, rev, err = splitDataKey(data.Key())
	}
	if err != nil || row.describes(rev) {
		return row.Head, err == nil, err
	}
	var v Version
	err = v.read(data)
	return v.Head, err == nil && !v.Tombstone, err
}

// headlessKeys remembers some keys whose head rows are deleted. A lock's key is deleted again and again, and each
// deletion of its head row would add a row that every read of the key has to walk.
type headlessKeys [256]uint64

// add reports whether the key is new, and so may have a head row.
func (hk *headlessKeys) add(key []byte) bool {
	hash := xxhash.Sum64(key)
	slot := &hk[hash%uint64(len(hk))]
	isNew := *slot != hash
	*slot = hash
	return isNew
}

// remove forgets a key that may get a head row.
func (hk *headlessKeys) remove(key []byte) { hk[xxhash.Sum64(key)%uint64(len(hk))] = 0 }

// EnableHeadRows lets the store write head rows. Call it once every member knows them.
func (s *Store) EnableHeadRows() { s.writesHeadRows.Store(true) }

// headRowsPerStep is the number of keys that one call of AddHeadRows visits.
const headRowsPerStep = 256

// AddHeadRows writes the head rows of some keys that an older release has stored. It continues where the last call has
// stopped, also after a restart, and reports whether keys remain. Any goroutine may call it.
//
// REQUIRES: [Store.EnableHeadRows] has been called.
func (s *Store) AddHeadRows() (more bool, err error) {
	s.scrubMu.Lock()
	defer s.scrubMu.Unlock()
	from, err := s.readMeta(metaHeadRows)
	if err != nil || (from != nil && len(from) == 0) {
		return false, err
	}
	// Read the values before locking out the applier.
	missing, next, err := s.missingHeadRows(from)
	if err != nil {
		return false, err
	}
	s.commitMu.Lock()
	defer s.commitMu.Unlock()
	lower, upper := s.group.bounds(tableData)
	it, err := s.db.NewIter(&engine.IterOptions{LowerBound: lower, UpperBound: upper})
	if err != nil {
		return false, err
	}
	b := s.db.NewBatch()
	for _, v := range missing {
		// Skip a key that has been written or deleted meanwhile.
		if key := s.group.headKey(nil, v.Key); it.SeekPrefixGE(key) && bytes.Equal(it.Key(), s.group.dataKey(nil, v.Key, v.Rev)) {
			err = errors.Join(err, b.Set(key, (&headRow{v.Head, v.Rev.Sub}).append(nil), nil))
		}
	}
	if err := errors.Join(err, it.Close(), b.Set(s.group.metaKey(metaHeadRows), next, nil)); err != nil {
		return false, errors.Join(err, b.Close())
	}
	return next != nil, s.commitAndClose(b)
}

// missingHeadRows visits the keys from the given one on, and returns the newest versions that lack a head row, without
// their values. It also returns the key at which to continue, or nil at the end.
func (s *Store) missingHeadRows(from []byte) (missing []Version, next []byte, err error) {
	lower, upper := s.group.dataBounds(Span{Key: from})
	it, err := s.db.NewIter(&engine.IterOptions{LowerBound: lower, UpperBound: upper})
	if err != nil {
		return nil, nil, err
	}
	defer func() { err = errors.Join(err, it.Close()) }()
	for n, ok := 0, it.First(); ok; n, ok = n+1, it.NextPrefix() {
		if n == headRowsPerStep {
			return missing, bytes.Clone(engine.Prefix(it.Key())[tablePrefixLen:]), nil
		}
		if row := it.LazyValue(); needsHeadRow(row.Len()) {
			var v Version
			if err := v.read(it); err != nil {
				return nil, nil, err
			}
			missing = append(missing, Version{Rev: v.Rev, Key: bytes.Clone(v.Key), Head: v.Head})
		}
	}
	return missing, nil, nil
}
