package backup

import (
	"bufio"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"hash/crc32"
	"io"
	"time"

	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// A change set holds the changes between two revisions, ChangesHead.After and ChangesHead.To. A member produces it. The
// repository stores it compressed, as a segment or as part of an incremental backup.
//
// A change set is a sequence of records:
//
//	kind (1 byte) | length (uvarint) | payload
//
//	kind  payload (numbers are varints; a string is its length and its bytes)
//	'h'   ChangesHead, as JSON
//	'l'   a lease: ID, TTL, remaining TTL
//	'n'   a table of cluster data, such as users or alarms: name, version
//	'r'   a row of that table: key, value
//	't'   the time of a revision: revision, milliseconds since 1970
//	'k'   an old key version that survived a compaction: main revision, sub revision
//	'v'   a new key version: main revision, sub revision, create revision, version,
//	      lease, the lease's TTL, key; the rest is the value. A tombstone has version 0.
//	'e'   the end: CRC-32C of all earlier records
//
// The TTL of a revoked lease is stored as RevokedTTL. A main revision is stored as a delta from the previous 'k' or 'v'
// record. 'k' records occur only if some changes were compacted before they were backed up (see [ChangesHead.Gap]).
//
// Records appear in the order in which their kinds are listed above, except that each table is directly followed by its
// rows. This layout is part of the file format and of the protocol, and should not be changed.
const (
	kindHead    = 'h'
	kindLease   = 'l'
	kindTable   = 'n'
	kindRow     = 'r'
	kindMoment  = 't'
	kindKept    = 'k'
	kindVersion = 'v'
	kindEnd     = 'e'
)

// ChangesHead describes a change set.
type ChangesHead struct {
	// After is the exclusive start of the change set, and To is its inclusive end.
	After Mark `json:"after"`
	To    Mark `json:"to"`
	// Time is a time at which To.Revision was the member's current revision. It comes from the member's clock.
	Time time.Time `json:"time"`
	// Lag is set by a mirror. Time is then when it was last in step.
	Lag Lag `json:"lag,omitzero"`
	// Compacted is the member's compacted revision at Time.
	Compacted int64 `json:"compacted"`
	// Gap is set if some changes are missing, because they were compacted before they were backed up. Such a change set
	// can restore only its final revision.
	//
	// The missing changes may include deletions. To make up for them, the change set lists which old key versions still
	// exist. A restore deletes all other old versions.
	Gap bool `json:"gap,omitempty"`
	// AllLeases is set if State.Leases lists all leases. This happens if the member does not know which ones changed.
	AllLeases bool `json:"all_leases,omitempty"`
	// TablesSum is the checksum of State.Tables.
	TablesSum uint32 `json:"tables_sum"`
}

// RevokedTTL is stored in place of a lease's TTL to record that the lease no longer exists.
const RevokedTTL = -1

// State holds a store's unversioned data: leases, users, roles, alarms and stored quotas.
type State struct {
	// Leases lists the changes to leases, in order. A revocation appears as a lease whose TTL is RevokedTTL. If
	// ChangesHead.AllLeases is set, the slice lists all existing leases instead.
	Leases []mvcc.Lease
	// Tables holds all users, roles, alarms and stored quotas.
	Tables []mvcc.Table
}

// sumOfLeases returns a checksum of leases.
func sumOfLeases(leases []mvcc.Lease) uint32 { return (&State{Leases: leases}).sum() }

// sumOfTables returns a checksum of tables.
func sumOfTables(tables []mvcc.Table) uint32 { return (&State{Tables: tables}).sum() }

func (s *State) sum() uint32 {
	w := ChangesWriter{out: bufio.NewWriter(io.Discard)}
	w.state(s)
	return w.sum
}

// ChangesWriter writes a change set. If a write fails, all later calls return that write's error.
type ChangesWriter struct {
	out     *bufio.Writer
	sum     uint32
	main    int64
	payload []byte
	frame   []byte
	err     error
}

// changesBufferBytes is the size of a ChangesWriter's output buffer.
const changesBufferBytes = 128 << 10

// NewChangesWriter begins a change set. It fills in head.TablesSum.
func NewChangesWriter(out io.Writer, head ChangesHead, state *State, moments []mvcc.Moment) (*ChangesWriter, error) {
	head.TablesSum = sumOfTables(state.Tables)
	text, err := json.Marshal(head)
	if err != nil {
		return nil, err
	}
	w := &ChangesWriter{out: bufio.NewWriterSize(out, changesBufferBytes)}
	w.record(kindHead, text)
	w.state(state)
	for _, m := range moments {
		w.numbers(m.Revision, m.Time.UnixMilli())
		w.record(kindMoment, nil)
	}
	return w, w.err
}

func (w *ChangesWriter) state(s *State) {
	for _, l := range s.Leases {
		w.numbers(l.ID, l.TTL, l.Remaining)
		w.record(kindLease, nil)
	}
	for _, t := range s.Tables {
		w.text([]byte(t.Name))
		w.numbers(t.Version)
		w.record(kindTable, nil)
		for _, row := range t.Rows {
			w.text([]byte(row.Key))
			w.record(kindRow, row.Value)
		}
	}
}

// AddKept tells a restore to keep the key version that was written at rev. If [ChangesHead.Gap] is set, a restore
// deletes all other old versions.
//
// REQUIRES: AddKept is called in revision order.
func (w *ChangesWriter) AddKept(rev mvcc.Revision) error {
	w.revision(rev)
	w.record(kindKept, nil)
	return w.err
}

// Version writes a key version to the change set, together with the TTL of the key's lease.
//
// REQUIRES: versions are written in revision order, after all calls to [ChangesWriter.AddKept].
func (w *ChangesWriter) Version(v *mvcc.Version, leaseTTL int64) error {
	w.revision(v.Rev)
	w.numbers(v.Head.Create, v.Head.Version, v.Head.Lease, leaseTTL)
	w.text(v.Key)
	w.record(kindVersion, v.Value)
	return w.err
}

// Finish ends the change set, and flushes it.
func (w *ChangesWriter) Finish() error {
	w.numbers(int64(w.sum))
	w.record(kindEnd, nil)
	return w.out.Flush()
}

func (w *ChangesWriter) revision(rev mvcc.Revision) {
	w.numbers(rev.Main-w.main, rev.Sub)
	w.main = rev.Main
}

func (w *ChangesWriter) numbers(all ...int64) {
	for _, n := range all {
		w.payload = binary.AppendVarint(w.payload, n)
	}
}

func (w *ChangesWriter) text(b []byte) {
	w.numbers(int64(len(b)))
	w.payload = append(w.payload, b...)
}

// record writes one record of the change set. The record's payload is w.payload followed by tail.
func (w *ChangesWriter) record(kind byte, tail []byte) {
	w.frame = binary.AppendUvarint(append(w.frame[:0], kind), uint64(len(w.payload)+len(tail)))
	for _, part := range [...][]byte{w.frame, w.payload, tail} {
		w.sum = crc32.Update(w.sum, castagnoli, part)
		if _, err := w.out.Write(part); err != nil {
			w.err = fmt.Errorf("cannot write the changes: %w", err)
		}
	}
	w.payload = w.payload[:0]
}
