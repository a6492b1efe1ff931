package mvcc

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"fmt"

	"github.com/pebbledash/pebbledash/storage/engine"
)

// These constants name the rows of a group's metadata table ('m'). They are part of the file format.
const (
	// metaApplied: the [Applied] position, written in the same batch as the applied changes.
	metaApplied = "applied"
	// metaClosed: the member's closed revision, 8 bytes.
	metaClosed = "closed"
	// metaCompacted: the compacted revision, 8 bytes.
	metaCompacted = "compacted"
	// metaScrubbed: the main revision up to which [Store.Scrub] has deleted compacted versions, 8 bytes.
	metaScrubbed = "scrubbed"
	// metaFreed: the total size of the compacted versions deleted so far, as an 8-byte number; see Store.Bytes.
	metaFreed = "freed"
	// metaConfState: raft's configuration as of the applied index.
	metaConfState = "confstate"
	// metaDecision: the last decision's 8-byte ID, followed by its effects on the other groups, encoded as in the log.
	metaDecision = "decision"
	// metaRestored holds the index and term of the last raft snapshot that the store has ingested, 8 bytes each (see
	// Store.Restored).
	metaRestored = "restored"
	// metaPartlyApplied: the highest revision written by a partly applied entry, 8 bytes; see long_entry.go.
	metaPartlyApplied = "unfinished"
	// metaHeadRows: the user key at which [Store.AddHeadRows] continues. It is empty once all keys are visited.
	metaHeadRows = "heads"
)

// Applied is the position up to which the log has been applied.
type Applied struct {
	// Index and Term identify the last applied raft entry.
	Index, Term uint64
	// Revision is the greatest revision applied.
	Revision int64
	// Epoch is the epoch of the group's last fence. EntryNumber is the number of the last entry applied in that epoch
	// (docs/protocol.md, section 2).
	Epoch, EntryNumber uint64
	// Completed is the ID of the last decision that this group has completed.
	Completed uint64
	// Written is the size in bytes of all versions that the group has ever written (see Store.Bytes).
	Written int64
}

func (g GroupID) metaKey(name string) []byte { return g.appendMetaKey(nil, name) }

func (g GroupID) appendMetaKey(dst []byte, name string) []byte {
	return engine.AppendPrefix(append(g.table(dst, tableMeta), name...))
}

// appliedLen is the length of an encoded [Applied]: seven fields of 8 bytes each.
const appliedLen = 7 * 8

func (a Applied) encode() []byte { return a.append(make([]byte, 0, appliedLen)) }

func (a Applied) append(b []byte) []byte {
	for _, v := range [...]uint64{a.Index, a.Term, uint64(a.Revision), a.Epoch, a.EntryNumber, a.Completed, uint64(a.Written)} {
		b = binary.BigEndian.AppendUint64(b, v)
	}
	return b
}

func decodeApplied(b []byte) (Applied, error) {
	if len(b) != appliedLen {
		return Applied{}, fmt.Errorf("mvcc: the stored applied index is malformed: %x", b)
	}
	at := func(i int) uint64 { return binary.BigEndian.Uint64(b[8*i:]) }
	return Applied{
		Index: at(0), Term: at(1), Revision: int64(at(2)), Epoch: at(3), EntryNumber: at(4), Completed: at(5),
		Written: int64(at(6)),
	}, nil
}

// readMeta returns a copy of the named metadata row, or nil if the row does not exist.
func (s *Store) readMeta(name string) ([]byte, error) {
	row, err := s.db.GetCopy(s.group.metaKey(name))
	if err != nil {
		return nil, fmt.Errorf("mvcc: cannot read metadata row %s: %w", name, err)
	}
	return row, nil
}

func (s *Store) readMetaRevision(name string) (int64, error) {
	v, err := s.readMeta(name)
	if err != nil || v == nil {
		return 0, err
	}
	if len(v) != 8 {
		return 0, fmt.Errorf("mvcc: metadata row %s is not a valid revision: %x", name, v)
	}
	return int64(binary.BigEndian.Uint64(v)), nil
}

func encodeRevision(main int64) []byte {
	return binary.BigEndian.AppendUint64(nil, uint64(main))
}

// viewRow returns a copy of a row, or nil if the row does not exist.
func viewRow(it *engine.Iterator, key []byte) ([]byte, error) {
	if !it.SeekGE(key) || !bytes.Equal(it.Key(), key) {
		return nil, it.Error()
	}
	row, err := it.ValueAndErr()
	return bytes.Clone(row), err
}

func viewRevision(it *engine.Iterator, key []byte) (int64, error) {
	row, err := viewRow(it, key)
	if err != nil || row == nil {
		return 0, err
	}
	if len(row) != 8 {
		return 0, fmt.Errorf("mvcc: metadata row %x is not a valid revision: %x", key, row)
	}
	return int64(binary.BigEndian.Uint64(row)), nil
}

// ConfState returns the raft configuration that Batch.SetConfState last stored, or nil if there is none.
func (s *Store) ConfState() ([]byte, error) { return s.readMeta(metaConfState) }

// Decision returns the ID of core's last decision, or 0 if there is none. It also returns the decision's encoded
// effects on the other groups.
func (s *Store) Decision() (id uint64, others []byte, err error) {
	row, err := s.readMeta(metaDecision)
	if err != nil || row == nil {
		return 0, nil, err
	}
	if len(row) < 8 {
		return 0, nil, fmt.Errorf("mvcc: the metadata row for the last multi-group change is truncated: %x", row)
	}
	return binary.BigEndian.Uint64(row), row[8:], nil
}

// Closed returns the closed revision last stored by [Batch.SetClosed], or 0 if there is none.
func (s *Store) Closed() (int64, error) { return s.readMetaRevision(metaClosed) }

// DurableApplied returns the applied position that is on disk. This position survives a crash.
func (s *Store) DurableApplied() (Applied, error) {
	key := s.group.metaKey(metaApplied)
	_, upper := s.group.bounds(tableMeta)
	it, err := s.db.NewIter(&engine.IterOptions{
		LowerBound: key, UpperBound: upper, OnlyReadGuaranteedDurable: true,
	})
	if err != nil {
		return Applied{}, fmt.Errorf("mvcc: cannot read the applied index from disk: %w", err)
	}
	a, err := s.viewApplied(it)
	return a, cmp.Or(err, it.Close())
}

// viewApplied returns the applied position in the iterator's read view.
func (s *Store) viewApplied(it *engine.Iterator) (Applied, error) {
	row, err := viewRow(it, s.group.metaKey(metaApplied))
	if err != nil || row == nil {
		return Applied{Revision: FirstRevision}, err
	}
	return decodeApplied(row)
}

// Restored returns the index and the term of the last ingested snapshot, or 0 if there was none.
func (s *Store) Restored() (index, term uint64, err error) {
	row, err := s.readMeta(metaRestored)
	if err != nil || row == nil {
		return 0, 0, err
	}
	if len(row) != 16 {
		return 0, 0, fmt.Errorf("mvcc: metadata row %s has an invalid value: %x", metaRestored, row)
	}
	return binary.BigEndian.Uint64(row), binary.BigEndian.Uint64(row[8:]), nil
}
